// Save fixes as files. Each fix has the `cells` of its row in the command's CSV (heimdall/output/rows.py).

import { WORLD } from "./plane.js";

const BYTE_ORDER_MARK = "\ufeff"; // Without it, Excel reads UTF-8 as the system's code page.
const OWN_COLUMNS = ["session_id", "publisher", "sample", "model_version"];

// A FeatureCollection with each fix after its ellipses, as `heimdall locate --geojson` writes it.
export function asGeojson(fixes) {
  const features = fixes.flatMap((fix) => {
    const shared = { ...identityOf(fix), flags: fix.cells.flags, warnings: fix.cells.warnings };
    const rings = fix.rings.map(({ geometry, ...properties }) => feature(geometry, { ...properties, ...shared }));
    const point = { type: "Point", coordinates: [fix.at[1], fix.at[0]] };
    return [...rings, feature(point, { kind: "fix", ...fix.cells, ...shared })];
  });
  return JSON.stringify({ type: "FeatureCollection", features });
}

// The command's columns, and then those that tell the map's sessions apart.
export function asCsv(fixes, { always, local }) {
  const columns = [...always, ...(fixes.some((fix) => fix.frame !== WORLD) ? local : []), ...OWN_COLUMNS];
  const rows = fixes.map((fix) => ({ ...fix.cells, ...identityOf(fix) })).map((cells) => columns.map((name) => cells[name]));
  return BYTE_ORDER_MARK + [columns, ...rows].map((row) => row.map(cell).join(",") + "\r\n").join("");
}

export function save(text, name, type) {
  const link = document.createElement("a");
  link.href = URL.createObjectURL(new Blob([text], { type }));
  link.download = name;
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 1000);
}

function identityOf(fix) {
  return {
    job_id: fix.job_id,
    sample: fix.sample,
    session_id: fix.owner.name || null,
    publisher: fix.owner.publisher,
    capture_time: fix.captured,
    model_version: fix.model_version,
  };
}

function feature(geometry, properties) {
  return { type: "Feature", geometry, properties };
}

// Quote a value for CSV, and keep spreadsheets from running a name as a formula.
function cell(value) {
  const text = String(value ?? "");
  const harmless = typeof value === "string" && /^(\s*[=+\-@]|[\t\r])/.test(text) ? `'${text}` : text;
  return /[",\r\n]/.test(harmless) ? `"${harmless.replaceAll('"', '""')}"` : harmless;
}
