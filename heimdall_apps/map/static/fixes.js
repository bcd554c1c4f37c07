// Draws the fixes and tracks of all sessions on one canvas, and finds the fix at a point.
//
// Leaflet keeps an object and a style per marker, which is too slow with tens of thousands of fixes. Here each fix is
// projected once, at zoom 0; drawing only scales and shifts it.

const PADDING = 0.2; // Fraction of the map's size, drawn beyond its edges so that it can be dragged.
const FIXES_PER_FRAME = 2000;
const REACH_PX = 10;
const FADES_OVER_S = 900;
const FAINTEST = 0.25;
const SHADES = 6;
const TURN = 2 * Math.PI;
const WORLD_PX = 256; // The world's width at zoom 0.
const FIX_PX = 3.5;
const NEWEST_PX = 7; // Large enough to cover the end of a track at the same place.
const ABOVE_MARKERS = 620; // Between Leaflet's markers and its tooltips, so that nothing is painted into a hollow fix.

// `look` has the functions `sessions()`, `newest(fixes)`, `age_s(fix)` and `colours()`, which gives `ink` and `paper`.
export function makeFixLayer(look) {
  const Layer = L.Layer.extend({
    onAdd(map) {
      this.canvas = L.DomUtil.create("canvas", "fix-canvas");
      this.canvas.setAttribute("aria-hidden", "true");
      this.next = document.createElement("canvas");
      const pane = map.createPane("fixes");
      pane.style.zIndex = ABOVE_MARKERS;
      pane.append(this.canvas);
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
        this.drawSession(this.next.getContext("2d"), session, this.at);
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
      this.at = projection(this._map, this.corner);
      this.newest = [];
      this.stale = false;
      return [...look.sessions()];
    },
    show() {
      // The newest fixes come last, so that no other session covers them. A doubtful one must never look filled.
      this.newest.sort((fix, other) => fix.doubtful - other.doubtful);
      for (const fix of this.newest) drawNewest(this.next.getContext("2d"), fix, this.at, look.colours());
      const { width, height } = this.next;
      Object.assign(this.canvas, { width, height });
      Object.assign(this.canvas.style, { width: `${this.size.x}px`, height: `${this.size.y}px`, visibility: "visible" });
      L.DomUtil.setPosition(this.canvas, this.corner);
      this.canvas.getContext("2d").drawImage(this.next, 0, 0);
      this.waiting = null;
    },
    drawSession(context, session, at) {
      const shown = session.shown();
      if (!shown.length) return;
      const { ink, paper } = look.colours();
      const track = shown.map((fix) => fix.track).filter(Boolean);
      context.strokeStyle = context.fillStyle = session.colour;
      if (session.name) drawTrack(context, track.length ? track : shown, at);
      context.lineWidth = 1.5;
      drawFaded(context, shown.filter((fix) => !fix.doubtful), at, look.age_s, () => context.fill());
      context.globalAlpha = 1;
      if (track.length) drawTrackEnd(context, track.at(-1), at, ink);
      context.fillStyle = paper;
      drawAlternatives(context, shown.flatMap((fix) => fix.alternatives), at);
      drawFaded(context, shown.filter((fix) => fix.doubtful), at, look.age_s, () => paintHollow(context));
      this.newest.push(look.newest(shown));
    },
    // The fix nearest to a point of the map's container, or undefined.
    nearest(point) {
      const at = projection(this._map, this._map.containerPointToLayerPoint([0, 0]));
      let [found, best] = [undefined, REACH_PX ** 2];
      for (const session of look.sessions()) {
        for (const fix of session.shown()) {
          for (const mark of [fix, ...fix.alternatives]) {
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

// What `place` needs to find a fix's pixel, counted from a point of the map's layer.
function projection(map, corner) {
  const { x, y } = map.getPixelOrigin().add(corner);
  return { x, y, scale: map.getZoomScale(map.getZoom(), 0), centre: map.project(map.getCenter(), 0).x };
}

// The pixel of a fix, in the copy of the world that is in view.
function place(fix, at) {
  const x = fix.x + WORLD_PX * Math.round((at.centre - fix.x) / WORLD_PX);
  return [x * at.scale - at.x, fix.y * at.scale - at.y];
}

function drawTrack(context, fixes, at) {
  context.globalAlpha = 0.5;
  context.lineWidth = 2;
  context.beginPath();
  let previous = NaN;
  for (const fix of fixes) {
    const [x, y] = place(fix, at);
    if (Math.abs(x - previous) < (WORLD_PX * at.scale) / 2) context.lineTo(x, y);
    else context.moveTo(x, y); // The track's start, or its way round the back of the world.
    previous = x;
  }
  context.stroke();
}

// Trace the fixes' circles, and call `paint` for each run of the same shade. With few shades, the style rarely changes.
function drawFaded(context, fixes, at, age_s, paint) {
  let shade = null;
  for (const fix of fixes) {
    const wanted = Math.round(SHADES * Math.max(FAINTEST, 1 - Math.max(0, age_s(fix)) / FADES_OVER_S));
    if (wanted !== shade) {
      if (shade !== null) paint();
      context.globalAlpha = wanted / SHADES;
      context.beginPath();
      shade = wanted;
    }
    const [x, y] = place(fix, at);
    context.moveTo(x + FIX_PX, y);
    context.arc(x, y, FIX_PX, 0, TURN);
  }
  if (shade !== null) paint();
}

// Only the outline fades. The inside stays opaque, or a track or an ellipse would show through and fill it.
function paintHollow(context) {
  const strength = context.globalAlpha;
  context.globalAlpha = 1;
  context.fill();
  context.globalAlpha = strength;
  context.stroke();
}

function drawAlternatives(context, positions, at) {
  context.beginPath();
  for (const position of positions) {
    const [x, y] = place(position, at);
    context.moveTo(x, y - 6);
    for (const [right, down] of [[6, 0], [0, 6], [-6, 0], [0, -6]]) context.lineTo(x + right, y + down);
  }
  paintHollow(context);
}

function drawTrackEnd(context, end, at, ink) {
  const [x, y] = place(end, at);
  context.fillStyle = ink;
  context.fillRect(x - FIX_PX, y - FIX_PX, 2 * FIX_PX, 2 * FIX_PX);
}

// Discs on top of each other: the rim, the session's colour, and the hollow of a doubtful fix.
function drawNewest(context, fix, at, { ink, paper }) {
  const discs = [[ink, NEWEST_PX + 1.5], [fix.owner.colour, NEWEST_PX], ...(fix.doubtful ? [[paper, NEWEST_PX - 2]] : [])];
  context.globalAlpha = 1;
  for (const [colour, radius] of discs) {
    context.fillStyle = colour;
    context.beginPath();
    context.arc(...place(fix, at), radius, 0, TURN);
    context.fill();
  }
}
