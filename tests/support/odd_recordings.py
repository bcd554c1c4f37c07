"""Small test recordings with the format quirks found in files from real SDR software."""

import hashlib
import json
import wave
from pathlib import Path

import numpy as np

RATE, TONE_HZ, START = 48_000, 9000, "2024-01-01T00:00:00Z"
FIRST = {"core:sample_start": 0, "core:frequency": 145.5e6, "core:datetime": START}
WRONG_HASH = "0" * 128


def write_odd_recordings(folder: Path) -> Path:
    """Write all the test recordings and receiver files into `folder`, and return it."""
    _recordings(folder / "sigmf")
    _collections(folder / "coll")
    _folders(folder)
    _raw(folder / "raw")
    _receivers(folder)
    return folder


def _tone(count, scale=1.0):
    """Return interleaved I and Q samples of a tone with amplitude `scale / 2`."""
    return (scale / 2 * np.exp(2j * np.pi * TONE_HZ / RATE * np.arange(count))).view(float)


def _point(*coordinates, **more):
    return {"type": "Point", "coordinates": coordinates} | more


def _sigmf(stem, captures=(FIRST,), count=4096, annotations=(), **core):
    """Write a SigMF recording and return the path of its metadata file."""
    info = {"datatype": "cf32_le", "sample_rate": RATE, "version": "1.2.0"} | core
    document = {"global": {f"core:{key}": value for key, value in info.items()}, "captures": captures}
    data = stem.parent / core["dataset"] if "dataset" in core else stem.with_suffix(".sigmf-data")
    data.parent.mkdir(parents=True, exist_ok=True)
    _tone(count).astype("<f4").tofile(data)
    stem.with_suffix(".sigmf-meta").write_text(json.dumps(document | {"annotations": annotations}))
    return stem.with_suffix(".sigmf-meta")


def _recordings(folder):
    _sigmf(folder / "ok")
    _sigmf(folder / "sha_bad", sha512=WRONG_HASH)
    _sigmf(folder / "ncd_sub", dataset="sub/samples.bin")
    _sigmf(folder / "geo_4", geolocation=_point(7.6, 45.0, 250.0, 1.0))
    _sigmf(folder / "geo_bbox", geolocation=_point(7.6, 45.0, bbox=[7.6, 45.0] * 2))
    _sigmf(folder / "geo_foreign", geolocation=_point(7.6, 45.0) | {"ntia-location:fix_quality": 3})
    _sigmf(folder / "cap_at_end", [{"core:sample_start": 0}, {"core:sample_start": 4096, "core:frequency": 2e8}])
    _sigmf(folder / "cap_dup", [{"core:sample_start": 0}] * 2)
    _sigmf(folder / "nan_json", annotations=[{"core:sample_start": 0, "other:snr": float("nan")}])
    _sigmf(folder / "ext_dict", extensions={"antenna": "0.9.0"})
    _sigmf(folder / "ext_strings", extensions=["antenna"])
    for name, time in {"01": " 00:00:00Z", "04": "T00:00:00+0000", "05": "T00:00:60Z"}.items():
        _sigmf(folder / f"dt_{name}", [FIRST | {"core:datetime": f"2024-01-01{time}"}])
    for datatype in ("cf32", "CF32_LE", "complex64"):
        _sigmf(folder / f"type_{datatype}", datatype=datatype)
    marked = _sigmf(folder / "bom")
    marked.write_text(marked.read_text(), encoding="utf-8-sig")
    _sigmf(folder / "upper")
    for file in list(folder.glob("upper.*")):
        file.rename(folder / file.name.upper())


def _collections(folder):
    """Write SigMF collections of 1 s streams. Stream `b` starts 0.1 s after `a`, and `c` has two captures."""
    half = {"core:sample_start": RATE // 2, "core:datetime": "2024-01-01T00:00:00.5Z"}
    streams = {
        "a": [FIRST],
        "b": [FIRST | {"core:datetime": "2024-01-01T00:00:00.1Z"}],
        "c": [FIRST, FIRST | half],
        "recs/a": [FIRST],
        "recs/b": [FIRST],
    }
    hashes = {}
    for index, (name, captures) in enumerate(streams.items()):
        meta = _sigmf(folder / name, captures, RATE, geolocation=_point(7.5 + index / 5, 45.0))
        hashes[name] = hashlib.sha512(meta.read_bytes()).hexdigest()
    collections = {
        "ok": [{"name": name, "hash": hashes[name]} for name in "ab"],
        "tuples": [[name, hashes[name]] for name in "ab"],
        "hashwrong": [{"name": name, "hash": WRONG_HASH} for name in "ab"],
        "subdir": [{"name": f"recs/{name}", "hash": WRONG_HASH} for name in "ab"],
        "twocaps": [{"name": name} for name in "ac"],
    }
    for name, listed in collections.items():
        document = {"collection": {"core:version": "1.2.0", "core:streams": listed}}
        (folder / f"{name}.sigmf-collection").write_text(json.dumps(document))


def _folders(folder):
    _sigmf(folder / "ncdheader/roof", [FIRST | {"core:header_bytes": 512}], dataset="roof.cf32")
    for name in ("midrun/a_ok", "midrun/c_ok", "watch/later", "watch/ok"):
        _sigmf(folder / name)
    _sigmf(folder / "midrun/b_ext", extensions={"antenna": "0.9.0"})
    _sigmf(folder / "watch/z_bad", dataset="gone.bin")
    (folder / "watch/gone.bin").unlink()


def _raw(folder):
    folder.mkdir()
    sixteen_bits = np.rint(_tone(RATE, 32768)).astype("<i2").tobytes()
    with wave.open(str(folder / "SDRSharp_20240101_120000Z_145500000Hz_IQ.wav"), "wb") as file:
        file.setparams((2, 2, RATE, 0, "NONE", ""))
        file.writeframes(sixteen_bits)
    for name in ("x.sc16", "x.c16"):
        (folder / name).write_bytes(sixteen_bits)
    np.rint(_tone(RATE, 127.5) + 127.5).astype("u1").tofile(folder / "g001_433.92M_48k.cu8")
    np.rint(_tone(4096, 2048)).astype("<i2").tofile(folder / "q11.cs16")


def _receivers(folder):
    named, crs = {"name": "Roof"}, {"type": "name", "properties": {"name": "urn:ogc:def:crs:OGC:1.3:CRS84"}}
    for name, properties, geometry, more in [
        ("bbox", named, _point(7.6, 45.0, bbox=[7.6, 45.0] * 2), {}),
        ("multi", named, {"type": "MultiPoint", "coordinates": [[7.6, 45.0]]}, {}),
        ("qgis", named | {"id": 1}, _point(7.6, 45.0, 0.0, 0.0), {"name": "rx", "crs": crs}),
        ("propslist", ["x"], _point(7.6, 45.0), {}),
    ]:
        features = [{"type": "Feature", "properties": properties, "geometry": geometry}]
        (folder / f"rx_{name}.geojson").write_text(
            json.dumps({"type": "FeatureCollection", "features": features} | more)
        )
