// The fixes that the page holds, by session.

export const COLOURS = ["#1f77b4", "#d62728", "#2ca02c", "#9467bd", "#ff7f0e", "#17becf", "#8c564b", "#e377c2", "#bcbd22", "#5254a3"];

// The fixes of one source, in order of capture time. `select` returns those of them that are to be shown.
export class Session {
  constructor(id, { name, publisher, colour }, select) {
    Object.assign(this, { id, name, publisher, colour: COLOURS[colour], select });
    this.fixes = [];
    this.numbers = new Map();
    this.frames = new Set();
    this.heard_s = 0;
  }

  // Fixes without a session are kept apart by their publisher, so their label needs its name.
  get label() {
    return this.name || (this.publisher ? `(no session) of ${this.publisher}` : "(no session)");
  }

  add(map, fix) {
    if (this.numbers.has(fix.number)) return;
    fix.owner = this;
    fix.alternatives = [fix.second, ...fix.candidates].filter(Boolean);
    for (const mark of [fix, fix.track, ...fix.alternatives].filter(Boolean)) {
      const { x, y } = map.project(mark.at, 0);
      Object.assign(mark, { x, y });
    }
    this.numbers.set(fix.number, fix);
    this.frames.add(fix.frame);
    let place = this.fixes.length; // Most fixes arrive in order.
    while (place && later(this.fixes[place - 1], fix)) place--;
    this.fixes.splice(place, 0, fix);
  }

  // Drop the fixes with numbers below `first`.
  dropBelow(first) {
    let dropped = false;
    for (const number of this.numbers.keys()) {
      if (number >= first) break; // A Map keeps the order of insertion, and numbers only increase.
      this.numbers.delete(number);
      dropped = true;
    }
    if (!dropped) return;
    this.fixes = this.fixes.filter((fix) => this.numbers.has(fix.number));
    this.frames = new Set(this.fixes.map((fix) => fix.frame));
  }

  inFrame(frame) {
    return this.frames.size === 1 && this.frames.has(frame) ? this.fixes : this.fixes.filter((fix) => fix.frame === frame);
  }

  shown() {
    return this.select(this);
  }
}

// The number of fixes up to and including a time; the fixes must be sorted.
export function upTo(fixes, time_s) {
  let [low, high] = [0, fixes.length];
  while (low < high) {
    const middle = (low + high) >> 1;
    if (fixes[middle].time_s <= time_s) low = middle + 1;
    else high = middle;
  }
  return low;
}

function later(fix, other) {
  return fix.time_s > other.time_s || (fix.time_s === other.time_s && fix.number > other.number);
}
