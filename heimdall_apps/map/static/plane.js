// Where positions lie on the map: in the world, or in a local frame in metres.
//
// Results give local positions as degrees around 0° N 0° E (heimdall/numerics/geo/local_frame.py). They have no place
// in the world or in another frame, so the map shows one frame at a time. A local frame is named "x,y", after its
// origin.
//
// The world repeats to the east and west. Everything is drawn in the copy nearest to the centre of the view, so that a
// network across 180° stays whole.

export const WORLD = "";

export class Plane {
  constructor(map, [east_m, north_m]) {
    Object.assign(this, { map, east_m, north_m, frame: WORLD });
  }

  get isLocal() {
    return this.frame !== WORLD;
  }

  // The position in the copy of the world that is in view.
  inView(at) {
    return near(at, this.map.getCenter().lng);
  }

  toMetres([latitude, longitude]) {
    const [x, y] = this.frame.split(",").map(Number);
    return [x + longitude * this.east_m, y + latitude * this.north_m];
  }

  toDegrees([x, y]) {
    const [origin_x, origin_y] = this.toMetres([0, 0]);
    return [(y - origin_y) / this.north_m, (x - origin_x) / this.east_m];
  }

  // The name of the frame in which a position has these local coordinates.
  frameOf([latitude, longitude], x, y) {
    return [x - longitude * this.east_m, y - latitude * this.north_m].map(Math.round).join();
  }
}

// The copy of a position that is nearest to a meridian.
export function near([latitude, longitude], meridian) {
  return [latitude, longitude + 360 * Math.round((meridian - longitude) / 360)];
}

// The smallest bounds of some positions. As in the HTML report, they leave out the widest gap between the longitudes.
export function boundsOf(positions) {
  const ordered = Float64Array.from(positions, ([, longitude]) => longitude).sort();
  let [west, widest] = [ordered[0], ordered[0] + 360 - ordered.at(-1)];
  for (let index = 1; index < ordered.length; index++) {
    const gap = ordered[index] - ordered[index - 1];
    if (gap > widest) [west, widest] = [ordered[index], gap];
  }
  const middle = L.Util.wrapNum(west + (360 - widest) / 2, [-180, 180]);
  return L.latLngBounds(positions.map((at) => near(at, middle)));
}
