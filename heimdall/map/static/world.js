// The background: land, borders, place names, a graticule and optional tiles.

const STEPS_DEG = [30, 10, 5, 2, 1, 0.5, 0.2, 0.1, 0.05, 0.02, 0.01, 0.005, 0.002, 0.001, 0.0005, 0.0002, 0.0001];
const LINES_WANTED = 7;
const NAME_PX = { width: 56, height: 16 };
const OVER_THE_MAP = ".leaflet-control, .map-time";
const PLACES_SHOWN = 24;
const LEAST_ZOOM_OF_PLACES = 4;
const LOOKS = {
  light: { land: "#f4f1e8", coast: "#8a8f98", border: "#a58fb0", line: "#5b6b7b" },
  dark: { land: "#26303a", coast: "#5f6f7f", border: "#7d6a88", line: "#8fa1b3" },
};

export class World {
  constructor(map, { tiles, attribution, receivers }) {
    this.map = map;
    for (const [name, zIndex] of [["world", 150], ["graticule", 210], ["places", 220]]) {
      map.createPane(name).style.cssText = `z-index: ${zIndex}; pointer-events: none`;
    }
    // OpenStreetMap refuses tiles to pages that do not say who they are.
    if (tiles) L.tileLayer(tiles, { attribution, maxZoom: 19, referrerPolicy: "strict-origin-when-cross-origin" }).addTo(map);
    this.look = LOOKS.light;
    this.shapes = [];
    this.places = [];
    this.receivers = receivers;
    this.labels = L.layerGroup().addTo(map);
    this.graticule = L.layerGroup().addTo(map);
    this.lines = L.canvas({ pane: "graticule", padding: 0.3 });
    map.on("moveend", () => this.drawView());
  }

  async load(world, places) {
    const [shapes, named] = await Promise.all([world, places].map(async (url) => (await fetch(url)).json()));
    const renderer = L.canvas({ pane: "world", padding: 0.3 });
    for (const feature of shapes.features) {
      const shape = L.geoJSON(feature, { pane: "world", renderer, interactive: false, style: () => this.styleOf(feature) });
      this.shapes.push(shape.addTo(this.map));
    }
    this.places = named.places.map(([name, country, latitude, longitude, people]) => ({ name, country, at: [latitude, longitude], people }));
    this.drawView();
  }

  paint(dark) {
    this.look = dark ? LOOKS.dark : LOOKS.light;
    for (const shape of this.shapes) shape.setStyle((feature) => this.styleOf(feature));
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
    this.drawGraticule();
    this.drawPlaces();
  }

  // Label the largest visible places whose names do not overlap.
  drawPlaces() {
    this.labels.clearLayers();
    if (this.map.getZoom() < LEAST_ZOOM_OF_PLACES) return;
    const bounds = this.map.getBounds();
    const taken = this.receivers().map((at) => this.map.latLngToContainerPoint(at).add([35, 0])); // The centre of a receiver's label.
    const most = taken.length + PLACES_SHOWN;
    for (const place of this.places) {
      if (!bounds.contains(place.at)) continue;
      const point = this.map.latLngToContainerPoint(place.at);
      if (taken.some((other) => Math.abs(other.x - point.x) < 90 && Math.abs(other.y - point.y) < 22)) continue;
      const icon = L.divIcon({ className: "place-name", iconSize: null, html: textElement(place.name) });
      L.marker(place.at, { icon, interactive: false, keyboard: false, pane: "places" }).addTo(this.labels);
      if (taken.push(point) === most) return;
    }
  }

  drawGraticule() {
    const bounds = this.map.getBounds();
    const span = Math.max(bounds.getNorth() - bounds.getSouth(), bounds.getEast() - bounds.getWest());
    const step = STEPS_DEG.find((degrees) => span / degrees >= LINES_WANTED) ?? STEPS_DEG.at(-1);
    const digits = Math.max(0, -Math.floor(Math.log10(step)));
    this.graticule.clearLayers();
    const covered = this.covered();
    const [south, north] = [Math.max(bounds.getSouth(), -85), Math.min(bounds.getNorth(), 85)];
    const [west, east] = [bounds.getWest(), bounds.getEast()];
    for (let i = Math.ceil(south / step); i * step <= north; i++) {
      const at = i * step;
      this.drawLine([[at, west], [at, east]], [at, west], covered([at, west]) ? "" : `${degrees(at, digits)} ${i < 0 ? "S" : "N"}`);
    }
    for (let i = Math.ceil(west / step); i * step <= east; i++) {
      const at = i * step;
      this.drawLine([[south, at], [north, at]], [south, at], covered([south, at]) ? "" : `${degrees(at, digits)} ${i < 0 ? "W" : "E"}`);
    }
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

function textElement(text) {
  return Object.assign(document.createElement("span"), { textContent: text });
}

function degrees(value, digits) {
  return `${Math.abs(value).toFixed(digits)}°`;
}

// Remove case and accents.
function plain(text) {
  return text.normalize("NFD").replace(/\p{M}/gu, "").toLowerCase().trim();
}
