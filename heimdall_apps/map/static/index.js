// The modules that live_map.js loads.

export { Ellipses } from "./ellipses.js";
export { asCsv, asGeojson, save } from "./exports.js";
export { makeFixLayer } from "./fixes.js";
export { Plane, WORLD } from "./plane.js";
export { Receivers } from "./receivers.js";
export { readResults } from "./replay.js";
export { COLOURS, Session, upTo } from "./sessions.js";
export { addTools, copy } from "./tools.js";
export { View } from "./view.js";
export { ago, counted, duration, instant } from "./wording.js";
export { World } from "./world.js";
