// Numbers and times as text.

const AGE_STEP_S = 5; // Ages are rounded down to this, so that lists do not change every second.

export function counted(count, one, several) {
  return `${count} ${count === 1 ? one : several}`;
}

export function ago(seconds) {
  return seconds < AGE_STEP_S ? "now" : duration(AGE_STEP_S * Math.floor(seconds / AGE_STEP_S)).replace(".0 ", " ");
}

export function duration(seconds) {
  const size = Math.abs(seconds);
  for (const [unit, length] of [["years", 31557600], ["days", 86400], ["h", 3600], ["min", 60]]) {
    if (size >= 2 * length) return `${(seconds / length).toFixed(1)} ${unit}`;
  }
  return size >= 1 ? `${seconds.toFixed(1)} s` : `${(seconds * 1000).toFixed(0)} ms`;
}

// A Unix time in UTC, to the millisecond unless it is a whole second.
export function instant(time_s) {
  return new Date(1000 * time_s).toISOString().replace(".000", "").replace("T", " ").replace("Z", " UTC");
}

// An element that shows a text as it is. Leaflet would take a string for HTML.
export function textElement(text, tag = "span") {
  return Object.assign(document.createElement(tag), { textContent: text });
}
