// The background: land, borders, place names, a graticule and optional tiles. A local frame has only a grid in metres.

import { near } from "./plane.js";
import { textElement } from "./wording.js";

const STEPS_DEG = [30, 10, 5, 2, 1, 0.5, 0.2, 0.1, 0.05, 0.02, 0.01, 0.005, 0.002, 0.001, 0.0005, 0.0002, 0.0001];
const STEPS_M = [1e6, 1e5, 1e4, 1e3, 100, 10, 1, 0.1, 0.01].flatMap((power) => [5 * power, 2 * power, power]);
const LAST_LATITUDE = 85; // The edge of the Mercator projection.
const COPIES_DEG = [-360, 0, 360]; // The world, and its copies beyond 180° W and 180° E.
const LINES_WANTED = 7;
const NAME_PX = { width: 64, height: 16 };
const OVER_THE_MAP = ".leaflet-control, .map-time";
const PLACES_SHOWN = 24;
const LEAST_ZOOM_OF_PLACES = 4;
const LOOKS = {
  light: { land: "#f4f1e8", coast: "#8a8f98", border: "#a58fb0", line: "#5b6b7b" },
  dark: { land: "#26303a", coast: "#5f6f7f", border: "#7d6a88", line: "#8fa1b3" },
};

export class World {
  constructor(plane, { tiles, attribution, receivers }) {
    const { map } = plane;
    Object.assign(this, { plane, map, receivers });
    for (const [name, zIndex] of [["world", 150], ["graticule", 210], ["places", 220]]) {
      map.createPane(name).style.cssText = `z-index: ${zIndex}; pointer-events: none`;
    }
    // OpenStreetMap refuses tiles to pages that do not say who they are.
    this.tiles = tiles && L.tileLayer(tiles, { attribution, maxZoom: 19, referrerPolicy: "strict-origin-when-cross-origin" });
    this.look = LOOKS.light;
    this.land = null;
    this.copies = new Map();
    this.places = [];
    this.renderer = L.canvas({ pane: "world", padding: 0.3 });
    this.labels = L.layerGroup().addTo(map);
    this.graticule = L.layerGroup().addTo(map);
    this.lines = L.canvas({ pane: "graticule", padding: 0.3 });
    map.on("moveend", () => this.drawView());
  }

  async load(world, places) {
    const [shapes, named] = await Promise.all([world, places].map(async (url) => (await fetch(url)).json()));
    this.land = shapes;
    this.places = named.places.map(([name, country, latitude, longitude, people]) => ({ name, country, at: [latitude, longitude], people }));
    this.drawView();
  }

  paint(dark) {
    this.look = dark ? LOOKS.dark : LOOKS.light;
    for (const copy of this.copies.values()) copy.setStyle((feature) => this.styleOf(feature));
    this.drawView();
  }

  styleOf(feature) {
    return feature.properties.kind === "land"
      ? { stroke: true, color: this.look.coast, weight: 1, fillColor: this.look.land, fillOpacity: 1 }
      : { color: this.look.border, weight: 1.2, dashArray: "5 4" };
  }

  // The largest places whose names start with the text.
  find(text, limit = 8) {
    const wanted = plain(text);
    if (!wanted) return [];
    const found = [];
    for (const place of this.places) {
      if (plain(place.name).startsWith(wanted) && found.push(place) === limit) break;
    }
    return found;
  }

  drawView() {
    this.drawLand();
    this.drawGraticule();
    this.drawPlaces();
  }

  // Only the copies of the world that are in view are on the map, because each slows down every move.
  drawLand() {
    const { isLocal } = this.plane;
    const bounds = this.map.getBounds();
    const show = (layer, wanted) => (wanted ? layer.addTo(this.map) : layer.remove());
    this.map.getContainer().classList.toggle("local", isLocal);
    if (this.tiles) show(this.tiles, !isLocal);
    for (const shift of this.land ? COPIES_DEG : []) {
      const wanted = !isLocal && bounds.getWest() < shift + 180 && bounds.getEast() > shift - 180;
      if (wanted && !this.copies.has(shift)) this.copies.set(shift, this.copyOfLand(shift));
      if (this.copies.has(shift)) show(this.copies.get(shift), wanted);
    }
  }

  copyOfLand(shift) {
    const coordsToLatLng = ([longitude, latitude]) => L.latLng(latitude, longitude + shift);
    const style = (feature) => this.styleOf(feature);
    return L.geoJSON(this.land, { pane: "world", renderer: this.renderer, interactive: false, coordsToLatLng, style });
  }

  // Label the largest visible places whose names do not overlap.
  drawPlaces() {
    this.labels.clearLayers();
    if (this.plane.isLocal || this.map.getZoom() < LEAST_ZOOM_OF_PLACES) return;
    const bounds = this.map.getBounds();
    const centre = this.map.getCenter().lng;
    const taken = this.receivers().map((at) => this.map.latLngToContainerPoint(near(at, centre)).add([35, 0])); // The centre of a receiver's label.
    const most = taken.length + PLACES_SHOWN;
    for (const place of this.places) {
      const at = near(place.at, centre);
      if (!bounds.contains(at)) continue;
      const point = this.map.latLngToContainerPoint(at);
      if (taken.some((other) => Math.abs(other.x - point.x) < 90 && Math.abs(other.y - point.y) < 22)) continue;
      const icon = L.divIcon({ className: "place-name", iconSize: null, html: textElement(place.name) });
      L.marker(at, { icon, interactive: false, keyboard: false, pane: "places" }).addTo(this.labels);
      if (taken.push(point) === most) return;
    }
  }

  drawGraticule() {
    const bounds = this.map.getBounds();
    const [south, north] = [Math.max(bounds.getSouth(), -LAST_LATITUDE), Math.min(bounds.getNorth(), LAST_LATITUDE)];
    const [west, east] = [bounds.getWest(), bounds.getEast()];
    const { rows, columns } = this.plane.isLocal ? metreGrid(this.plane, [south, west], [north, east]) : degreeGrid([south, west], [north, east]);
    const covered = this.covered();
    const draw = (start, end, name) => this.drawLine([start, end], start, covered(start) ? "" : name);
    this.graticule.clearLayers();
    for (const [at, name] of rows) draw([at, west], [at, east], name);
    const stride = Math.ceil((columns.length * NAME_PX.width) / this.map.getSize().x); // Labels must not overlap.
    columns.forEach(([at, name], index) => draw([south, at], [north, at], index % stride ? "" : name));
  }

  // Returns a function that tells whether a label at a position would lie beneath a control or the time slider.
  covered() {
    const { left, top } = this.map.getContainer().getBoundingClientRect();
    const boxes = [...document.querySelectorAll(OVER_THE_MAP)].map((element) => element.getBoundingClientRect());
    return (at) => {
      const point = this.map.latLngToContainerPoint(at);
      const [x, y] = [point.x + left, point.y + top];
      return boxes.some((box) => x < box.right && x + NAME_PX.width > box.left && y > box.top && y - NAME_PX.height < box.bottom);
    };
  }

  drawLine(points, at, name) {
    const style = { pane: "graticule", renderer: this.lines, color: this.look.line, weight: 0.5, opacity: 0.45, interactive: false };
    L.polyline(points, style).addTo(this.graticule);
    if (!name) return;
    const icon = L.divIcon({ className: "graticule-label", iconSize: null, html: name });
    L.marker(at, { icon, interactive: false, keyboard: false, pane: "graticule" }).addTo(this.graticule);
  }
}

// The latitudes of a grid's rows and the longitudes of its columns, each with its label.
function degreeGrid([south, west], [north, east]) {
  const { ticks, digits } = roundValues(STEPS_DEG, Math.max(north - south, east - west));
  const name = (degrees, [plus, minus]) => `${Math.abs(degrees).toFixed(digits)}° ${degrees < 0 ? minus : plus}`;
  return {
    rows: ticks(south, north).map((at) => [at, name(at, "NS")]),
    columns: ticks(west, east).map((at) => [at, name(L.Util.wrapNum(at, [-180, 180], true), "EW")]),
  };
}

function metreGrid(plane, corner, opposite) {
  const [[left, bottom], [right, top]] = [plane.toMetres(corner), plane.toMetres(opposite)];
  const { ticks, digits } = roundValues(STEPS_M, Math.max(top - bottom, right - left));
  return {
    rows: ticks(bottom, top).map((y) => [plane.toDegrees([left, y])[0], `y ${y.toFixed(digits)} m`]),
    columns: ticks(left, right).map((x) => [plane.toDegrees([x, bottom])[1], `x ${x.toFixed(digits)} m`]),
  };
}

// Choose a step for a span. `ticks` lists its multiples within a range, and `digits` are the decimals that they need.
function roundValues(steps, span) {
  const step = steps.find((size) => span / size >= LINES_WANTED) ?? steps.at(-1);
  const ticks = (low, high) => {
    const first = Math.ceil(low / step);
    return Array.from({ length: Math.floor(high / step) - first + 1 }, (_, index) => (first + index) * step);
  };
  return { ticks, digits: Math.max(0, -Math.floor(Math.log10(step))) };
}

// Remove case and accents.
function plain(text) {
  return text.normalize("NFD").replace(/\p{M}/gu, "").toLowerCase().trim();
}
