// Read a file of results for replay: a GeoJSON text sequence or FeatureCollection, of a command or of this page.

import { WORLD } from "./plane.js";

const RECORD_SEPARATOR = "\x1e";
const DOUBTFUL = /inconsistent|poor_geometry|unfamiliar/;

// Returns the `fixes`, and the numbers of the lines that are `damaged`, as by a full disk or a writer that still runs.
export function readResults(text, plane) {
  const { features, damaged } = readFeatures(text);
  const found = groupByFix(features).filter(({ point }) => point);
  return { fixes: found.map((group, index) => fixOf(group, index, plane)), damaged };
}

function readFeatures(text) {
  const whole = featuresIn(text);
  if (whole) return { features: whole, damaged: [] };
  const damaged = new Set();
  const features = text.split("\n").flatMap((line, index) => {
    const records = line.split(RECORD_SEPARATOR).filter((record) => record.trim()).map(featuresIn);
    if (records.includes(null)) damaged.add(index + 1);
    return records.flatMap((record) => record ?? []);
  });
  return { features, damaged: [...damaged] };
}

// The features in a JSON text, or null if it is not one.
function featuresIn(json) {
  try {
    const parsed = JSON.parse(json);
    return parsed.type === "FeatureCollection" ? [...parsed.features] : [parsed];
  } catch {
    return null;
  }
}

function groupByFix(features) {
  const groups = new Map();
  let group;
  for (const feature of features) {
    const { kind, job_id, sample, confidence, rank } = feature?.properties ?? {};
    if (typeof job_id === "string") {
      const [, number = sample ?? 0] = String(feature.id).split("/"); // JOB/SAMPLE/…; the map's own exports have no ids.
      const key = `${job_id}/${number}`;
      if (!groups.has(key)) groups.set(key, { key, sample: Number(number), rings: [], point: null });
      group = groups.get(key);
    } else if (kind !== "candidate" || !group) continue; // A candidate's ellipse follows its fix, and need not name it.
    const { geometry } = feature;
    if (geometry?.type === "Point" && [0, 1].every((axis) => Number.isFinite(geometry.coordinates?.[axis]))) group.point = feature;
    else if (["Polygon", "MultiPolygon"].includes(geometry?.type)) group.rings.push({ kind: kind ?? "ellipse", rank, confidence, geometry });
  }
  return [...groups.values()];
}

function fixOf({ key, sample, rings, point }, index, plane) {
  const [longitude, latitude] = point.geometry.coordinates;
  const { job_id, session_id, publisher = null, model_version, flags = "", warnings = "", x_m, y_m } = point.properties;
  const capture_time = point.properties.capture_time ?? point.properties.time ?? null;
  const at = [latitude, longitude];
  const isLocal = Number.isFinite(x_m) && Number.isFinite(y_m);
  const rows = [
    ["Warnings", String(warnings ?? "")],
    ["Position", isLocal ? `x ${x_m.toFixed(3)} m, y ${y_m.toFixed(3)} m` : `${latitude.toFixed(6)}°, ${longitude.toFixed(6)}°`],
    ["Model version", String(model_version ?? "not stated")],
    ["Job", key],
  ];
  const captured_s = Date.parse(capture_time) / 1000;
  return {
    number: index + 1,
    job_id,
    sample,
    session_id,
    publisher,
    model_version,
    frame: isLocal ? plane.frameOf(at, x_m, y_m) : WORLD,
    at,
    time_s: Number.isFinite(captured_s) ? captured_s : index,
    captured: capture_time,
    age_ms: null,
    doubtful: DOUBTFUL.test(flags),
    rings,
    rows: rows.filter(([, text]) => text),
    cells: { time: capture_time, ...(isLocal ? {} : { latitude, longitude }), ...point.properties },
    second: secondOf(point.properties, at, plane),
    candidates: [],
    heard_at: [],
  };
}

function secondOf({ second_latitude, second_longitude, second_x_m, second_y_m, x_m, y_m }, [latitude, longitude], plane) {
  const local = [latitude + (second_y_m - y_m) / plane.north_m, longitude + (second_x_m - x_m) / plane.east_m];
  const at = [[second_latitude, second_longitude], local].find((position) => position.every(Number.isFinite));
  return at ? { at } : null;
}
