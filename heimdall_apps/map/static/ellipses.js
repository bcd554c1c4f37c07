// Draws the error ellipses of fixes, and marks the selected fix.

import { near } from "./plane.js";

// Only the newest ellipses are filled; overlapping fills would hide everything beneath them.
const FILLED = { weight: 1.5, opacity: 0.9, fillOpacity: 0.1 };
const FAINT = { weight: 1, opacity: 0.25, fillOpacity: 0 };
const SELECTED = { weight: 3, opacity: 0.9, fillOpacity: 0.1 };
const DASHED = "4 4";
const DOTTED = "1 5";
const FRAME_PX = 28; // The selected fix is framed by a square, because a circle would look like an error ellipse.

export class Ellipses {
  // `onClick` gets the fix and Leaflet's event.
  constructor(plane, onClick) {
    Object.assign(this, { plane, onClick, drawn: new Map(), renderer: L.canvas({ padding: 0.3, tolerance: 4 }) });
  }

  // Draw the ellipses of these fixes, and no others.
  draw({ earlier, newest, selected }) {
    const wanted = new Map([...earlier.map((fix) => [fix, FAINT]), ...newest.map((fix) => [fix, FILLED])]);
    if (selected) wanted.set(selected, SELECTED);
    const centre = this.plane.map.getCenter().lng;
    for (const [fix, { group, look, meridian }] of this.drawn) {
      if (wanted.get(fix) === look && near(fix.at, centre)[1] === meridian) continue;
      group.remove();
      this.drawn.delete(fix);
    }
    for (const [fix, look] of wanted) {
      if (this.drawn.has(fix)) continue;
      const [, meridian] = near(fix.at, centre);
      this.drawn.set(fix, { look, meridian, group: this.groupOf(fix, look, meridian).addTo(this.plane.map) });
    }
  }

  count() {
    return [...this.drawn.keys()].reduce((sum, fix) => sum + fix.rings.length + (fix.second?.ring ? 1 : 0), 0);
  }

  groupOf(fix, look, meridian) {
    const group = L.featureGroup();
    const line = { renderer: this.renderer, color: fix.owner.colour, smoothFactor: 0 };
    const add = (geometry, style) => L.polygon(polygonsOf(geometry, meridian), { ...line, ...look, ...style }).addTo(group);
    for (const { kind, geometry } of fix.rings) add(geometry, { dashArray: fix.doubtful && kind !== "candidate" ? DASHED : null });
    if (fix.second?.ring) add(fix.second.ring, { dashArray: DASHED });
    if (fix.track && look !== FAINT) add(fix.track.ring, { dashArray: DOTTED, weight: 2, fillOpacity: 0 });
    if (look === SELECTED) {
      const at = near(fix.at, meridian);
      for (const end of [...fix.heard_at, ...fix.alternatives.map((other) => other.at)]) {
        L.polyline([at, near(end, meridian)], { ...line, weight: 1, dashArray: DASHED, interactive: false }).addTo(group);
      }
      const icon = L.divIcon({ className: "selection", iconSize: [FRAME_PX, FRAME_PX] });
      L.marker(at, { icon, interactive: false, keyboard: false }).addTo(group);
    }
    return group.on("click", (event) => {
      L.DomEvent.stopPropagation(event);
      this.onClick(fix, event);
    });
  }
}

// A geometry's polygons for Leaflet, each moved whole to the copy of the world that is nearest to a meridian.
function polygonsOf({ type, coordinates }, meridian) {
  return (type === "Polygon" ? [coordinates] : coordinates).map((rings) => {
    const longitudes = rings[0].map(([longitude]) => longitude);
    const middle = (Math.min(...longitudes) + Math.max(...longitudes)) / 2;
    const shift = near([0, middle], meridian)[1] - middle;
    return rings.map((ring) => ring.map(([longitude, latitude]) => [latitude, longitude + shift]));
  });
}
