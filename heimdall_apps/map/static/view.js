// Moves the map's view. It keeps all fixes in view until the user chooses a view, by whatever means.

import { boundsOf } from "./plane.js";

const PADDING = [40, 40];
const CLOSEST_FIT = 13; // About 20 m to a pixel: a town.
const CLOSEST_LOCAL_FIT = 24; // About 1 cm to a pixel: a room.
const SLACK = 0.1; // Margin around the fitted bounds, so that not every new fix moves the view.

export class View {
  // `onPan` is called when the user moves the view sideways.
  constructor(plane, onPan) {
    Object.assign(this, { plane, map: plane.map, fits: true, fitted: null, steering: false });
    let zooming = false;
    this.map.on("zoomstart", () => (zooming = true));
    this.map.on("moveend", () => (zooming = false));
    this.map.on("movestart", () => {
      if (this.steering) return;
      this.fits = false;
      if (!zooming) onPan();
    });
  }

  // Keep everything in view again, from the next call of `fit`.
  release() {
    [this.fits, this.fitted] = [true, null];
  }

  fit(positions) {
    if (!positions.length) return;
    const bounds = boundsOf(positions);
    if (this.fitted?.contains(bounds)) return;
    this.fitted = bounds.pad(SLACK);
    this.enclose(this.fitted);
  }

  show(positions) {
    this.fits = false;
    this.enclose(boundsOf(positions));
  }

  centre(at, zoom = this.map.getZoom()) {
    this.fits = false;
    this.steer((options) => this.map.setView(this.plane.inView(at), zoom, options));
  }

  // Move only as far as is needed to see a position.
  reveal(at) {
    this.steer((options) => this.map.panInside(this.plane.inView(at), { padding: PADDING, ...options }));
  }

  contains(at) {
    return this.map.getBounds().contains(this.plane.inView(at));
  }

  enclose(bounds) {
    const maxZoom = this.plane.isLocal ? CLOSEST_LOCAL_FIT : CLOSEST_FIT;
    this.steer((options) => this.map.fitBounds(bounds, { padding: PADDING, maxZoom, ...options }));
  }

  // Without animation, Leaflet fires a move's events at once. All other events therefore come from the user.
  steer(move) {
    this.steering = true;
    try {
      move({ animate: false });
    } finally {
      this.steering = false;
    }
  }
}
