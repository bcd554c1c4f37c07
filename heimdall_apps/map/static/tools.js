// The controls on the map itself: scale, buttons, ruler and legend.

import { textElement } from "./wording.js";

const RULER_COLOUR = "#d62728";
const LEGEND = [
  ["▲", "a receiver that took part"],
  ["●", "a fix; a colour per session. It fades after it has arrived: to a quarter in 15 minutes"],
  ["○", "a doubtful fix, its ellipse dashed: the receivers disagree, their places suit it badly, or the signals are unlike those of the training; a click says which"],
  ["◉", "the newest fix of a session, with a rim. It is hollow if it is doubtful"],
  ["▢", "the fix whose details are open"],
  ["⊂⊃", "an error ellipse: the transmitter lies within it with the stated probability, such as 95 %, if the model's uncertainty is right. Its half axes are the semi-axes that a click shows"],
  ["◇", "another position that fits the same measurements. Each likely position of a doubtful fix has a small ellipse of its own"],
  ["—", "the track: the position of a session, filtered from its fixes. In a replayed file, the line joins the fixes"],
  ["■", "the end of the track, with a dotted ellipse; a click on a fix shows speed and course"],
];

export function addTools(plane, showEverything) {
  const { map } = plane;
  const ruler = L.layerGroup().addTo(map);
  map.attributionControl.setPrefix("Leaflet").addAttribution("Natural Earth · GeoNames");
  L.control.scale({ imperial: false }).addTo(map);
  addButton(map, "⤢", "Show everything, and keep it in view", showEverything);
  addButton(map, "↔", "Measure: two clicks give a distance and a bearing", () => measure(plane, ruler));
  addControl(map, "topright", legend);
}

// Copy a text; returns whether the browser allows it. `navigator.clipboard` is missing on pages without HTTPS.
export function copy(text) {
  const fill = (event) => {
    event.clipboardData.setData("text/plain", text);
    event.preventDefault();
  };
  document.addEventListener("copy", fill);
  const copied = document.execCommand("copy");
  document.removeEventListener("copy", fill);
  return copied;
}

function addControl(map, position, make) {
  const Control = L.Control.extend({ onAdd: make });
  new Control({ position }).addTo(map);
}

function addButton(map, text, title, act) {
  addControl(map, "topleft", () => {
    const bar = L.DomUtil.create("div", "leaflet-bar map-tool");
    const button = L.DomUtil.create("button", "", bar);
    Object.assign(button, { type: "button", title, textContent: text });
    button.setAttribute("aria-label", title);
    L.DomEvent.disableClickPropagation(bar).on(button, "click", act);
    return bar;
  });
}

function legend() {
  const details = L.DomUtil.create("details", "map-legend");
  const list = document.createElement("dl");
  for (const [sign, meaning] of LEGEND) list.append(textElement(sign, "dt"), textElement(meaning, "dd"));
  details.append(textElement("Legend", "summary"), list);
  L.DomEvent.disableClickPropagation(details);
  return details;
}

function measure(plane, ruler) {
  const { map } = plane;
  ruler.clearLayers();
  map.once("click", ({ latlng: from }) => {
    L.circleMarker(from, { radius: 4, color: RULER_COLOUR, interactive: false }).addTo(ruler);
    map.once("click", ({ latlng: to }) => {
      L.polyline([from, to], { color: RULER_COLOUR, weight: 2, interactive: false }).addTo(ruler);
      L.popup().setLatLng(to).setContent(`${distance(plane, from, to)}, ${bearing(from, to).toFixed(0)}°`).openOn(map);
    });
  });
}

function distance(plane, from, to) {
  if (!plane.isLocal) return `${(plane.map.distance(from, to) / 1000).toFixed(2)} km`;
  const [start, end] = [from, to].map(({ lat, lng }) => L.point(plane.toMetres([lat, lng])));
  return `${start.distanceTo(end).toFixed(2)} m`;
}

// Initial bearing of the great circle, degrees clockwise from north.
function bearing(from, to) {
  const [a, b, turn] = [from.lat, to.lat, to.lng - from.lng].map((degrees) => (degrees * Math.PI) / 180);
  const angle = Math.atan2(Math.sin(turn) * Math.cos(b), Math.cos(a) * Math.sin(b) - Math.sin(a) * Math.cos(b) * Math.cos(turn));
  return ((angle * 180) / Math.PI + 360) % 360;
}
