// Export the visible fixes as files, and read files of results for replay.

const RECORD_SEPARATOR = "\x1e";
const DOUBTFUL = /inconsistent|poor_geometry|unfamiliar/;
const COLUMNS = ["session", "publisher", "captured", "latitude", "longitude", "job", "sample", "model_version", "flags", "warnings"];

// A FeatureCollection with each fix after its ellipses, as `heimdall locate --geojson` writes it.
export function asGeojson(fixes) {
  const features = fixes.flatMap((fix) => {
    const shared = properties(fix);
    const rings = fix.rings.map(({ confidence, geometry }) => feature(geometry, { kind: "ellipse", confidence, ...shared }));
    return [...rings, feature({ type: "Point", coordinates: [fix.at[1], fix.at[0]] }, { kind: "fix", ...shared })];
  });
  return JSON.stringify({ type: "FeatureCollection", features });
}

export function asCsv(fixes) {
  const rows = fixes.map((fix) => {
    const { session_id, publisher, capture_time, job_id, sample, model_version, flags, warnings } = properties(fix);
    return [session_id, publisher, capture_time, fix.at[0], fix.at[1], job_id, sample, model_version, flags, warnings];
  });
  return [COLUMNS, ...rows].map((row) => row.map(cell).join(",") + "\r\n").join("");
}

export function save(text, name, type) {
  const link = document.createElement("a");
  link.href = URL.createObjectURL(new Blob([text], { type }));
  link.download = name;
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 1000);
}

// Read fixes from a GeoJSON text sequence or FeatureCollection; throws an Error that names the problem and the line.
export function readResults(text) {
  const fixes = new Map();
  for (const feature of readFeatures(text)) {
    const { kind, job_id, session_id, capture_time, model_version, confidence, sample, flags = "", warnings = "" } = feature.properties ?? {};
    if (typeof job_id !== "string") continue; // Not a feature of Heimdall's.
    const [, number = sample ?? 0] = String(feature.id).split("/"); // JOB/SAMPLE/…; the map's own exports have no ids.
    const key = `${job_id}/${number}`;
    if (!fixes.has(key)) fixes.set(key, { key, job_id, sample: Number(number), session_id, captured: capture_time ?? null, model_version, flags: String(flags), warnings: String(warnings), rings: [] });
    const fix = fixes.get(key);
    if (feature.geometry?.type === "Point" && kind !== "ellipse") fix.at = [feature.geometry.coordinates[1], feature.geometry.coordinates[0]];
    else if (["Polygon", "MultiPolygon"].includes(feature.geometry?.type)) fix.rings.push({ confidence, geometry: feature.geometry });
  }
  const found = [...fixes.values()].filter((fix) => fix.at?.every(Number.isFinite));
  if (!found.length) throw new Error("it contains no fixes in the format of `heimdall follow --geojson-seq` or `locate --geojson`");
  return found.map((fix, index) => ({ ...fix, ...shown(fix, index) }));
}

function readFeatures(text) {
  try {
    const whole = JSON.parse(text);
    return whole.type === "FeatureCollection" ? whole.features : [whole];
  } catch {
    return text.split("\n").flatMap((line, index) => {
      const json = line.replaceAll(RECORD_SEPARATOR, "").trim();
      if (!json) return [];
      try {
        const parsed = JSON.parse(json);
        return parsed.type === "FeatureCollection" ? parsed.features : [parsed];
      } catch (error) {
        throw new Error(`line ${index + 1}: ${error.message}`);
      }
    });
  }
}

function shown(fix, index) {
  const time_s = fix.captured ? Date.parse(fix.captured) / 1000 : index;
  const rows = [["Position", `${fix.at[0].toFixed(6)}°, ${fix.at[1].toFixed(6)}°`], ["Model version", String(fix.model_version ?? "not stated")], ["Job", fix.key]];
  if (fix.warnings) rows.unshift(["Warnings", fix.warnings]);
  return { number: index + 1, time_s, age_ms: null, rows, doubtful: DOUBTFUL.test(fix.flags) };
}

function properties(fix) {
  return {
    job_id: fix.job_id,
    sample: fix.sample,
    session_id: fix.owner.name || null,
    publisher: fix.owner.publisher ?? null,
    capture_time: fix.captured,
    model_version: fix.model_version,
    flags: fix.flags,
    warnings: fix.rows.find(([label]) => label === "Warnings")?.[1] ?? "",
  };
}

function feature(geometry, properties) {
  return { type: "Feature", geometry, properties };
}

// Quote a value for CSV, and keep spreadsheets from running a name as a formula.
function cell(value) {
  const text = value === null || value === undefined ? "" : String(value);
  const harmless = typeof value === "string" && /^[=+\-@\t\r]/.test(text) ? `'${text}` : text;
  return /[",\r\n]/.test(harmless) ? `"${harmless.replaceAll('"', '""')}"` : harmless;
}
