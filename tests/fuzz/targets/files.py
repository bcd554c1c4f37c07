"""Fuzz target for the recording file readers, which must return publishable IQ data or raise `CaptureError`.

The first byte of an input selects a file name, and the rest is that file's content. All other files in the folder are
valid.
"""

import io
import json
import struct
import tarfile
import tempfile
import zlib
from collections.abc import Callable
from functools import cache
from multiprocessing.util import Finalize
from pathlib import Path
from random import Random
from shutil import rmtree
from typing import Any, Final

import numpy as np

from heimdall.errors import CaptureError
from heimdall.inputs.files.folders import files_in
from heimdall.inputs.files.formats import check, open_sources
from heimdall.inputs.files.reading import ReadOptions
from heimdall.inputs.files.windows import Stretch
from heimdall.inputs.job.iq import sample_bytes
from heimdall.inputs.receivers.table import read_receivers
from tests.fuzz.mutations import as_json, spoil_bytes, spoil_json
from tests.fuzz.target import REFUSED, TAKEN, Target
from tests.support.gnuradio import gr_header

_RATE: Final = 48_000.0
_SAMPLES: Final = (0.5 * np.exp(0.7j * np.arange(64))).astype(np.complex64)
_PLACE: Final = {"type": "Point", "coordinates": [7.6, 45.0, 250.0]}
_MAX_READ: Final = 4096
"""Maximum number of samples to read, because a header may claim any length."""


def _sigmf(rng: Random) -> dict[str, Any]:
    info = {
        "core:datatype": rng.choice(("cf32_le", "CF32", "ci16_le", "complex64", "cu8", "ri16_be")),
        "core:sample_rate": rng.choice((_RATE, 1, 2.4e6)),
        "core:version": "1.2.0",
        "core:geolocation": _PLACE
        | rng.choice(({}, {"bbox": [1, 2]}, {"type": "MultiPoint", "coordinates": [[7, 45]]})),
        "core:extensions": rng.choice(([], {"antenna": "1"}, ["antenna"], [{"name": "a", "version": "1"}])),
        "core:num_channels": rng.choice((1, 1, 2)),
    }
    info |= rng.choice(({}, {"core:dataset": "sub/x.bin"}, {"core:sha512": "0" * 128}, {"core:trailing_bytes": 4}))
    times = ("2024-01-01T00:00:00Z", "2024-01-01 00:00:60.5", "2024-01-01T00:00:00.123456789+0130")
    captures = [
        {"core:sample_start": start, "core:datetime": rng.choice(times), "core:frequency": 1e8}
        | rng.choice(({}, {"core:header_bytes": 8}, {"core:geolocation": _PLACE}, {"core:global_index": 2 * start}))
        for start in range(0, rng.choice((0, 1, 64)), 16)
    ]
    marked = {"core:sample_start": 0, "core:freq_lower_edge": 1e8 - 1e3, "core:freq_upper_edge": 1e8 + 1e3}
    return {"global": info, "captures": captures, "annotations": rng.choice(([], [{"core:sample_start": 0}], [marked]))}


def _collection(rng: Random) -> dict[str, Any]:
    names = ["a", "b", "sub/c"][: rng.randrange(1, 4)]
    form: Callable[[str], Any] = rng.choice((lambda name: name, lambda name: [name, "0"], lambda name: {"name": name}))
    return {"collection": {"core:streams": [form(name) for name in names]}}


def _receivers(rng: Random) -> dict[str, Any]:
    feature = {"type": "Feature", "id": rng.choice((None, "a", 1)), "properties": {"name": "b"}, "geometry": _PLACE}
    return {"type": "FeatureCollection", "features": [feature] * rng.randrange(1, 3)}


def _table(rng: Random) -> bytes:
    comma, point = rng.choice(((",", "."), (";", ","), ("\t", ".")))
    rows = [["name", "lat", "lon", "alt"], ["a", "45.044", "7.672", "250"], ["b", "45.1", "7.7", ""]]
    text = "\r\n".join(comma.join(cell.replace(".", point) for cell in row) for row in rows)
    return text.encode(rng.choice(("utf-8", "utf-8-sig", "utf-16")))


def _text(document: Callable[[Random], Any]) -> Callable[[Random], bytes]:
    return lambda rng: json.dumps(document(rng)).encode()


def _chunk(name: bytes, content: bytes) -> bytes:
    return name + struct.pack("<I", len(content)) + content + b"\0" * (len(content) % 2)


def _wav(rng: Random) -> bytes:
    tag, bits = rng.choice(((1, 8), (1, 16), (1, 24), (1, 32), (3, 32), (3, 64), (0xFFFE, 16)))
    fmt = struct.pack("<HHIIHH", tag, rng.choice((2, 4)), 48_000, 192_000, 4, bits) + struct.pack(
        "<HHIH14x", 22, bits, 3, 1
    )
    start = (2024, 1, 1, 1, 12, 0, 0, 0)
    extra = rng.choice(
        (b"", _chunk(b"auxi", struct.pack("<8H8H9I", *start, *start, *([1] * 9))), _chunk(b"LIST", b"abc"))
    )
    body = b"WAVE" + _chunk(b"fmt ", fmt) + extra + _chunk(b"data", bytes(rng.randrange(200) for _ in range(192)))
    if rng.random() < 0.3:
        ds64 = _chunk(b"ds64", struct.pack("<QQQI", 0, 192, 48, 0))
        return b"RF64" + struct.pack("<I", 0xFFFFFFFF) + body[:4] + ds64 + body[4:]
    return b"RIFF" + struct.pack("<I", len(body)) + body


def _sdriq(rng: Random) -> bytes:
    time = rng.choice((0, 1_700_000_000, 1_700_000_000_000))
    header = struct.pack("<IQQII", 48_000, 145_500_000, time, rng.choice((16, 24)), 0)
    return header + struct.pack("<I", zlib.crc32(header)) + bytes(8 + rng.randrange(100))


def _kiwi(rng: Random) -> bytes:
    body = b"WAVE" + _chunk(b"fmt ", struct.pack("<HHIIHH", 1, 2, 48_000, 192_000, 4, 16))
    for block in range(rng.randrange(2, 8)):
        stamp = divmod(129_618 * 10**9 + round(block * 16e9 / _RATE), 10**9)
        body += _chunk(b"kiwi", struct.pack("<BBII", 1, 0, *stamp)) + _chunk(b"data", bytes(range(64)))
    return b"RIFF" + struct.pack("<I", len(body)) + body


def _archive(rng: Random) -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as file:
        for name, content in (("a/x.sigmf-meta", _text(_sigmf)(rng)), ("a/x.sigmf-data", _SAMPLES.tobytes())):
            member = tarfile.TarInfo(name)
            member.size = len(content)
            file.addfile(member, io.BytesIO(content))
    return buffer.getvalue()


def _npy(rng: Random) -> bytes:
    buffer = io.BytesIO()
    np.save(buffer, rng.choice((_SAMPLES, np.stack([_SAMPLES] * 2).astype(np.complex128))))
    return buffer.getvalue()


def _npz(rng: Random) -> bytes:
    buffer = io.BytesIO()
    save = rng.choice((np.savez, np.savez_compressed))
    save(buffer, iq=_SAMPLES, fs=np.array(_RATE))
    return buffer.getvalue()


def _portapack(rng: Random) -> bytes:
    return rng.choice((b"sample_rate=48000\ncenter_frequency=145500000\n", b"sample_rate=48000\n"))


def _raw(rng: Random) -> bytes:
    segments = 2 * (gr_header(_SAMPLES.nbytes // 2, kind=(1, 4)) + _SAMPLES[:32].tobytes())
    return rng.choice(
        (segments, _SAMPLES.tobytes(), bytes(12), (_SAMPLES.view(np.float32) * 2000).astype("<i2").tobytes())
    )


_JSON: Final = {"x.sigmf-meta": _sigmf, "all.sigmf-collection": _collection, "rx.geojson": _receivers}
_FILES: Final[dict[str, Callable[[Random], bytes]]] = {
    **{name: _text(document) for name, document in _JSON.items()},
    "x.sigmf": _archive,
    "x.wav": _wav,
    "x.sdriq": _sdriq,
    "20240101T115950Z_145500000_NAME_iq.wav": _kiwi,
    "x.cs16": _raw,
    "P.TXT": _portapack,
    "x.npy": _npy,
    "x.npz": _npz,
    "rx.csv": _table,
}
"""The name of each fuzzed file, mapped to a generator of valid content."""
_NAMES: Final = tuple(_FILES)
_READ_INSTEAD: Final = {"P.TXT": "P.C16"}


@cache
def _folder() -> Path:
    """Create, once per process, a temporary folder with the valid files that fuzzed files may refer to."""
    parent = Path("/dev/shm") if Path("/dev/shm").is_dir() else None
    folder = Path(tempfile.mkdtemp(prefix="heimdall-fuzz-", dir=parent))
    Finalize(None, rmtree, (folder,), {"ignore_errors": True}, exitpriority=0)  # Children run no atexit.
    (folder / "sub").mkdir()
    for name in ("x.sigmf-data", "sub/x.bin"):
        (folder / name).write_bytes(_SAMPLES.tobytes())
    for name in ("a", "b", "sub/c"):
        meta = folder / f"{name}.sigmf-meta"
        info = {"core:datatype": "cf32_le", "core:sample_rate": _RATE, "core:geolocation": _PLACE}
        captures = [{"core:sample_start": 0, "core:datetime": "2024-01-01T00:00:00Z"}]
        meta.write_text(json.dumps({"global": info, "captures": captures}))
        meta.with_suffix(".sigmf-data").write_bytes(_SAMPLES.tobytes())
    (folder / "P.C16").write_bytes(bytes(64))
    return folder


def _run(data: bytes) -> str:
    name = _NAMES[(data[0] if data else 0) % len(_NAMES)]
    folder = _folder()
    path = folder / name
    path.write_bytes(data[1:])
    try:
        return _read(path)
    finally:
        path.unlink()


def _read(path: Path) -> str:
    try:
        if path.suffix in {".geojson", ".csv"}:
            assert read_receivers(path)
            return TAKEN
        if path.suffix in {".sigmf-meta", ".sigmf-collection"}:
            files_in(path.parent)
        options = ReadOptions(sample_rate=_RATE if path.suffix in {".cs16", ".npy"} else None)
        sources = open_sources(path.with_name(_READ_INSTEAD.get(path.name, path.name)), options)
    except CaptureError:
        return REFUSED
    return _sent(sources)


def _sent(sources: Any) -> str:
    """Check that opened recordings can be read, and that what was read can be published."""
    for source in sources[:3]:
        try:
            check(source)
            count = min(_MAX_READ, max(1, int(source.duration_s * source.sample_rate)))
            capture = source.read(Stretch(0, 0, count / source.sample_rate), None)
            document = capture.metadata()
        except CaptureError:
            return REFUSED
        frame = sample_bytes(capture.datatype) * capture.num_channels
        assert len(capture.body()) == capture.length * frame
        json.dumps(document, allow_nan=False)
    return TAKEN


def _valid(rng: Random) -> bytes:
    index = rng.randrange(len(_NAMES))
    return bytes([index]) + _FILES[_NAMES[index]](rng)


def _make(rng: Random) -> bytes:
    index = rng.randrange(len(_NAMES))
    name = _NAMES[index]
    keep_valid = rng.random() < 0.1
    if name in _JSON and not keep_valid:
        document = _JSON[name](rng)
        text = as_json(rng, spoil_json(rng, document))
        return bytes([index]) + (spoil_bytes(rng, text) if rng.random() < 0.1 else text)
    content = _FILES[name](rng)
    return bytes([index]) + (content if keep_valid else spoil_bytes(rng, content))


TARGET: Final = Target("files", _valid, _make, _run)
