// Draws the receivers of the frame that is shown, with their names.

import { textElement } from "./wording.js";

const MOST_NAMED = 40; // With more receivers, a name appears only under the pointer.

export class Receivers {
  // `onClick` gets the receiver and the point of the map's container that was clicked, if any.
  constructor(plane, onClick) {
    Object.assign(this, { plane, onClick, all: [], markers: new Map() });
    plane.map.on("moveend", () => this.arrange());
  }

  positions() {
    return [...this.markers.keys()].map(({ at }) => at);
  }

  draw(all = this.all) {
    this.all = all;
    for (const marker of this.markers.values()) marker.remove();
    const shown = all.filter(({ frame }) => frame === this.plane.frame);
    this.markers = new Map(shown.map((receiver) => [receiver, this.markerOf(receiver, shown.length <= MOST_NAMED)]));
    this.arrange();
  }

  markerOf(receiver, permanent) {
    const icon = L.divIcon({ className: "receiver", iconSize: [24, 24], html: "▲" });
    const marker = L.marker(receiver.at, { icon, title: `Receiver ${receiver.id}` });
    marker.on("click", (event) => this.onClick(receiver, this.plane.map.mouseEventToContainerPoint(event.originalEvent)));
    marker.on("keypress", ({ originalEvent }) => originalEvent.key === "Enter" && this.onClick(receiver));
    const pane = permanent ? "places" : "tooltipPane"; // Names that are always shown lie beneath the fixes.
    marker.bindTooltip(textElement(receiver.id), { permanent, pane, direction: "right", offset: [6, 0], className: "receiver-name" });
    return marker.addTo(this.plane.map);
  }

  arrange() {
    for (const [{ at }, marker] of this.markers) {
      const place = this.plane.inView(at);
      if (!marker.getLatLng().equals(place)) marker.setLatLng(place);
    }
    this.thinNames();
  }

  // Hide each name that would print over an earlier one. The marker's own title still gives it.
  thinNames() {
    const labels = [...this.markers.values()].map((marker) => marker.getTooltip().getElement()).filter((label) => label?.isConnected);
    const boxes = labels.map((label) => label.getBoundingClientRect());
    const shown = [];
    for (const [index, box] of boxes.entries()) {
      const covers = shown.some((other) => box.left < other.right && other.left < box.right && box.top < other.bottom && other.top < box.bottom);
      labels[index].style.visibility = covers ? "hidden" : "";
      if (!covers) shown.push(box);
    }
  }
}
