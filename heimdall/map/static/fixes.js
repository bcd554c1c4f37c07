// Draws the fixes and tracks of all sessions on one canvas, and finds the fix at a point.
//
// Leaflet keeps an object and a style per marker, which is too slow with tens of thousands of fixes. Here each fix is
// projected once, at zoom 0; drawing only scales and shifts it.

export const COLOURS = ["#1f77b4", "#d62728", "#2ca02c", "#9467bd", "#ff7f0e", "#17becf", "#8c564b", "#e377c2", "#bcbd22", "#5254a3"];
const PADDING = 0.2; // Fraction of the map's size, drawn beyond its edges so that it can be dragged.
const FIXES_PER_FRAME = 2000;
const REACH_PX = 10;
const FADES_OVER_S = 900;
const FAINTEST = 0.25;
const SHADES = 6;
const TURN = 2 * Math.PI;

export function makeFixLayer(look) {
  const Layer = L.Layer.extend({
    onAdd(map) {
      this.canvas = L.DomUtil.create("canvas", "fix-canvas");
      this.canvas.setAttribute("aria-hidden", "true");
      this.next = document.createElement("canvas");
      map.getPane("overlayPane").append(this.canvas);
      map.on("moveend zoomend viewreset resize", this.restart, this);
      map.on("zoomstart", this.hide, this); // The drawing fits only one zoom level.
      this.restart();
    },
    onRemove(map) {
      cancelAnimationFrame(this.frame);
      this.canvas.remove();
      map.off("moveend zoomend viewreset resize", this.restart, this).off("zoomstart", this.hide, this);
    },
    hide() {
      this.canvas.style.visibility = "hidden";
      this.zooms = true;
    },
    // The view changed, so discard a half-drawn frame.
    restart() {
      this.zooms = false;
      this.waiting = null;
      this.redraw();
    },
    // Frequent changes share one frame.
    redraw() {
      this.stale = true;
      this.frame ??= requestAnimationFrame(() => this.draw());
    },
    // Draw a part of the next frame, so that the page stays responsive. The frame is shown when it is complete.
    draw() {
      this.frame = null;
      if (this.zooms) return;
      this.waiting ??= this.begin();
      for (let left = FIXES_PER_FRAME; left > 0 && this.waiting.length; ) {
        const session = this.waiting.shift();
        this.drawSession(this.next.getContext("2d"), session, this.at, this.now_s);
        left -= session.fixes.length;
      }
      if (!this.waiting.length) this.show();
      if (this.waiting || this.stale) this.frame = requestAnimationFrame(() => this.draw());
    },
    begin() {
      const size = this._map.getSize();
      const pad = size.multiplyBy(PADDING).round();
      this.corner = this._map.containerPointToLayerPoint(pad.multiplyBy(-1));
      this.size = size.add(pad.multiplyBy(2));
      const ratio = window.devicePixelRatio || 1;
      Object.assign(this.next, { width: this.size.x * ratio, height: this.size.y * ratio }); // This also clears the canvas.
      this.next.getContext("2d").setTransform(ratio, 0, 0, ratio, 0, 0);
      const origin = this._map.getPixelOrigin().add(this.corner);
      this.at = { scale: this._map.getZoomScale(this._map.getZoom(), 0), x: origin.x, y: origin.y };
      this.now_s = look.now_s();
      this.stale = false;
      return [...look.sessions()];
    },
    show() {
      const { width, height } = this.next;
      Object.assign(this.canvas, { width, height });
      Object.assign(this.canvas.style, { width: `${this.size.x}px`, height: `${this.size.y}px`, visibility: "visible" });
      L.DomUtil.setPosition(this.canvas, this.corner);
      this.canvas.getContext("2d").drawImage(this.next, 0, 0);
      this.waiting = null;
    },
    drawSession(context, session, at, now_s) {
      const shown = session.shown();
      context.strokeStyle = context.fillStyle = session.colour;
      const track = shown.map((fix) => fix.track).filter(Boolean);
      if (session.name) drawTrack(context, track.length ? track : shown, at);
      // Few shades, so that the style rarely changes. Doubtful fixes are drawn as circles below.
      let shade = -1;
      for (const fix of shown) {
        if (fix.doubtful) continue;
        const wanted = Math.round(SHADES * strength(fix, now_s));
        if (wanted !== shade) {
          if (shade >= 0) context.fill();
          context.globalAlpha = wanted / SHADES;
          context.beginPath();
          shade = wanted;
        }
        const [x, y] = place(fix, at);
        context.moveTo(x + 3.5, y);
        context.arc(x, y, 3.5, 0, TURN);
      }
      if (shade >= 0) context.fill();
      drawHollow(context, shown.filter((fix) => fix.doubtful), at);
      drawSecond(context, shown.map((fix) => fix.second).filter(Boolean), at);
      context.globalAlpha = 1;
      if (shown.length) drawNewest(context, shown.at(-1), at, look.ink());
      if (track.length) drawTrackEnd(context, track.at(-1), at, look.ink());
    },
    // The fix nearest to a point of the map's container, or undefined.
    nearest(point) {
      const origin = this._map.getPixelOrigin().add(this._map.containerPointToLayerPoint([0, 0]));
      const at = { scale: this._map.getZoomScale(this._map.getZoom(), 0), x: origin.x, y: origin.y };
      let [found, best] = [undefined, REACH_PX ** 2];
      for (const session of look.sessions()) {
        for (const fix of session.shown()) {
          for (const mark of fix.second ? [fix, fix.second] : [fix]) {
            const [x, y] = place(mark, at);
            const distance = (x - point.x) ** 2 + (y - point.y) ** 2;
            if (distance <= best) [found, best] = [fix, distance];
          }
        }
      }
      return found;
    },
  });
  return new Layer();
}

// The fixes of one source, in order of time.
export class Session {
  constructor({ name, publisher, colour }, isShown) {
    Object.assign(this, { name, publisher, colour: COLOURS[colour], isShown });
    this.fixes = [];
    this.numbers = new Map();
    this.heard_s = 0;
  }

  add(map, fix) {
    if (this.numbers.has(fix.number)) return;
    for (const mark of [fix, fix.second, fix.track].filter(Boolean)) {
      const { x, y } = map.project(mark.at, 0);
      Object.assign(mark, { x, y });
    }
    this.numbers.set(fix.number, fix);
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
    if (dropped) this.fixes = this.fixes.filter((fix) => this.numbers.has(fix.number));
  }

  shown() {
    return this.isShown(this);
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

function strength(fix, now_s) {
  return Math.max(FAINTEST, 1 - Math.max(0, now_s - fix.time_s) / FADES_OVER_S);
}

function place(fix, at) {
  return [fix.x * at.scale - at.x, fix.y * at.scale - at.y];
}

function drawTrack(context, fixes, at) {
  context.globalAlpha = 0.5;
  context.lineWidth = 2;
  context.beginPath();
  for (const fix of fixes) context.lineTo(...place(fix, at));
  context.stroke();
}

function drawHollow(context, fixes, at) {
  context.globalAlpha = 0.9;
  context.lineWidth = 1.5;
  context.beginPath();
  for (const fix of fixes) {
    const [x, y] = place(fix, at);
    context.moveTo(x + 3.5, y);
    context.arc(x, y, 3.5, 0, TURN);
  }
  context.stroke();
}

function drawSecond(context, positions, at) {
  context.beginPath();
  for (const position of positions) {
    const [x, y] = place(position, at);
    context.moveTo(x, y - 6);
    for (const [right, down] of [[6, 0], [0, 6], [-6, 0], [0, -6]]) context.lineTo(x + right, y + down);
  }
  context.stroke();
}

function drawTrackEnd(context, end, at, ink) {
  const [x, y] = place(end, at);
  context.fillStyle = ink;
  context.fillRect(x - 3.5, y - 3.5, 7, 7);
}

function drawNewest(context, fix, at, ink) {
  context.strokeStyle = ink;
  context.lineWidth = 2;
  context.beginPath();
  context.arc(...place(fix, at), 6, 0, TURN);
  if (!fix.doubtful) context.fill();
  context.stroke();
}
