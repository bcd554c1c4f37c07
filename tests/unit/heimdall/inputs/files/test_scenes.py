"""Tests for assembling the files of several receivers into one time-aligned capture (a scene)."""

import json
import struct
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from heimdall import CaptureError, Loaded, ReadOptions, Window, cut, load, receiver
from heimdall.inputs.files.combine import open_scenes
from heimdall.inputs.files.load import load_scenes
from heimdall.inputs.files.windows import Stretch
from heimdall.inputs.receivers.names import named_in
from heimdall.inputs.receivers.table import read_receivers
from heimdall.wire.time import format_datetime_ns, parse_datetime_ns
from heimdall.wire.transmitter import Transmitter
from heimdall_apps.cli.options.file_options import FileOptions
from tests.unit.heimdall.inputs.files.test_formats import chunk, fmt, riff

NAMES = ("Torino", "Genova", "Milano", "Aosta")
STATIONS = tuple(receiver(name, latitude=45 + index / 4, longitude=7) for index, name in enumerate(NAMES))
LISTED = ReadOptions(receivers=STATIONS)
NOON_NS = parse_datetime_ns("2024-01-01T12:00:00Z")
RATE, CENTRE, TONE_HZ = 12_000.0, 77_500.0, 1234.5


def tone(start_ns, count, rate=RATE, centre=CENTRE):
    """Return the test tone as recorded by a receiver that starts `start_ns` after noon."""
    return 0.5 * np.exp(2j * np.pi * (CENTRE + TONE_HZ - centre) * (start_ns * 1e-9 + np.arange(count) / rate))


def sigmf(folder, name, start_ns=123, count=2400, centre=CENTRE, place=None, band=None):
    """Write a recording of the tone."""
    folder.mkdir(exist_ok=True)
    first = {"core:frequency": centre, "core:datetime": start_ns and format_datetime_ns(NOON_NS + start_ns)}
    info = {"core:datatype": "cf32_le", "core:sample_rate": RATE, "core:geolocation": place and place.model_dump()}
    marks = [
        {"core:sample_start": 0, "core:freq_lower_edge": low, "core:freq_upper_edge": up} for low, up in band or ()
    ]
    tone(start_ns or 0, count, centre=centre).astype(np.complex64).tofile(folder / f"{name}.sigmf-data")
    (folder / f"{name}.sigmf-meta").write_text(json.dumps({"global": info, "captures": [first], "annotations": marks}))
    return folder / f"{name}.sigmf-meta"


def kiwi(folder, name, blocks=range(8), rate=12_001.1, age_s=1):
    """Write a KiwiSDR file that contains the given blocks, with a timestamp jitter of 30 ns."""
    chunks = []
    for block in blocks:
        start_ns = round(block * 512e9 / rate)
        stamp = divmod(129_618 * 10**9 + start_ns + (30 if block % 2 else -30), 10**9)
        pairs = np.rint(tone(start_ns, 512, rate).view(float) * 32768).astype("<i2")
        chunks += [chunk(b"kiwi", struct.pack("<BBII", age_s, 0, *stamp)), chunk(b"data", pairs.tobytes())]
    path = folder / f"20240101T1200{blocks[0]:02}Z_77500_{name}_iq.wav"
    path.write_bytes(riff(fmt(rate=12_001), *chunks))
    return path


def scene(files, options=LISTED) -> Loaded:
    """Load the files as one scene, and assert that the tone in every channel agrees with its timestamp."""
    (loaded,) = load_scenes(files, options, None)
    capture = loaded.capture
    capture.metadata()
    for samples, rx in zip(capture.array(), capture.receivers, strict=True):
        start_ns = parse_datetime_ns(capture.capture_time) - NOON_NS - (rx.time_error_ns or 0)
        ratio = (samples / tone(start_ns, capture.length, capture.sample_rate, capture.center_frequency))[60:-60]
        phase = 1 if capture.center_frequency == CENTRE else ratio[0]  # Retuning changes the phase.
        assert np.abs(ratio - phase).max() < 2e-3  # 260 ns
    return loaded


def ids(loaded):
    """Return the receiver ids in channel order."""
    return [rx.id for rx in loaded.capture.receivers]


@pytest.mark.parametrize(
    "table",
    [
        "id,name,lat,lon\n1,Genova,44,8\n2,Milano,45,9\n3,Torino,45,7\n",
        json.dumps(
            {
                "features": [
                    {"id": id_, "properties": {"name": name}, "geometry": {"type": "Point", "coordinates": [7, 45]}}
                    for id_, name in enumerate(("Genova", "Milano", "Torino"), 1)
                ]
            }
        ),
    ],
    ids=["csv", "geojson"],
)
def test_files_are_matched_by_receiver_id_or_name(tmp_path, table):
    """A file is matched to the receiver whose id or name appears in the file name.

    Digits in a date or counter are not mistaken for an id. The metadata contains the receivers' ids, not their names.
    """
    (tmp_path / "rx").write_text(table)
    options = ReadOptions(receivers=read_receivers(tmp_path / "rx"))
    by_name = scene([sigmf(tmp_path, f"20240101_{name}_1") for name in NAMES[:3]], options)
    assert ids(by_name) == ids(scene([sigmf(tmp_path, f"20240101_rx0{id_}") for id_ in "312"], options)) == [*"312"]
    assert "Torino" not in json.dumps(by_name.capture.metadata())
    by_order = scene([sigmf(tmp_path, f"20240101_{name}") for name in "xyz"], replace(options, in_order=True))
    assert any("assigned in order: 20240101_x is 1" in note for note in by_order.notes)


@pytest.mark.parametrize(
    ("listed", "files"),
    [
        (["North", "North East"], ["a_north", "a_North_East"]),
        (["Cuorgnè", "Passo dei Giovi"], ["cuorgne", "PassodeiGiovi2"]),
        (["A", "B"], ["data_a", "data_b"]),
        (["R1", "R10"], ["myr1", "myr10"]),
    ],
)
def test_name_matching_ignores_case_accents_and_spaces(listed, files):
    """Receiver names match loosely, but never as part of another receiver's longer name."""
    receivers = [receiver(name, latitude=45, longitude=7) for name in listed]
    assert named_in(files, receivers) == receivers


@pytest.mark.parametrize("count", [3, 4])
def test_stated_order_must_agree_with_the_names(tmp_path, count):
    """That holds for some of the receivers too, and for the streams of a collection."""
    options, files = replace(LISTED, in_order=True), [sigmf(tmp_path, name) for name in NAMES[-count:]]
    assert ids(scene(files, options)) == [*NAMES[-count:]]
    streams = [{"name": file.stem} for file in reversed(files)]
    collection = tmp_path / "all.sigmf-collection"
    collection.write_text(json.dumps({"collection": {"core:version": "1.0.0", "core:streams": streams}}))
    for given in (files[::-1], [collection]):
        assert ids(scene(given)) == [*reversed(NAMES[-count:])]
        with pytest.raises(CaptureError, match=r"^Aosta is named after Aosta, .* contradicts the stated order"):
            scene(given, options)


def test_file_that_matches_a_duplicated_receiver_is_rejected(tmp_path):
    """A receiver that is listed twice is an error only if a file is named after it."""
    options = ReadOptions(receivers=(*STATIONS, receiver("Aosta", latitude=0, longitude=0)))
    files = [sigmf(tmp_path, name) for name in NAMES]
    assert ids(scene(files[:3], options)) == [*NAMES[:3]]
    with pytest.raises(CaptureError, match="'Aosta' is listed twice"):
        scene(files, options)


def test_receivers_can_be_matched_by_folder_name(tmp_path):
    """Folder names identify the receivers when all the files have the same name."""
    assert ids(scene([sigmf(tmp_path / name, "rec") for name in NAMES[::-1]])) == [*NAMES[::-1]]


def test_streams_of_a_collection_match_by_name(tmp_path):
    """Streams are matched to receivers by name, regardless of the order of the receiver table."""
    for name in NAMES:
        sigmf(tmp_path, name)
    (tmp_path / "all.sigmf-collection").write_text(json.dumps({"collection": {"core:streams": NAMES[::-1]}}))
    assert ids(scene([tmp_path / "all.sigmf-collection"])) == [*NAMES[::-1]]


def test_file_from_an_unlisted_receiver_is_rejected(tmp_path):
    """A file that matches no receiver raises an error instead of being silently dropped."""
    with pytest.raises(CaptureError, match=r"^Aosta: cannot match 4 files to 3 receivers"):
        scene([sigmf(tmp_path, name) for name in NAMES], ReadOptions(receivers=STATIONS[:3]))


def test_consecutive_files_of_a_receiver_are_joined(tmp_path):
    """Contiguous files are joined in any order, even if each receiver started a new file at a different time."""
    parts = [(name, part) for at, name in enumerate(NAMES[:3], 3) for part in (range(at, 12), range(at))]
    assert scene([kiwi(tmp_path, *part) for part in parts]).capture.length == pytest.approx(12 * 512, abs=1)
    for name in NAMES:
        for part in range(3):
            sigmf(tmp_path / "sigmf", f"{name}_{part}", 123 + part * 200_000_000)
    assert scene(sorted((tmp_path / "sigmf").iterdir())).capture.length == 7200


def test_files_with_a_gap_are_not_joined(tmp_path):
    """After a short gap the longest contiguous span is used, and after a long gap a new scene starts."""
    files = [sigmf(tmp_path, f"{name}_a") for name in NAMES]
    files += [sigmf(tmp_path, f"{name}_b", 200_020_123, 3000) for name in NAMES]
    assert scene(files).capture.length == 3000
    files += [sigmf(tmp_path, f"{name}_c", 3600 * 10**9, 1000) for name in NAMES]
    assert [loaded.capture.length for loaded in load_scenes(files, LISTED)] == [3000, 1000]
    with pytest.raises(CaptureError, match=r"both refer to the receiver Torino, .* overlap in time"):
        scene([*files, sigmf(tmp_path, "Torino_copy")])


def test_longest_span_is_used_when_a_block_is_lost(tmp_path):
    """If a lost block splits a recording, the longest contiguous span is used and the rest is reported.

    The first span is used instead if the requested window fits in it.
    """
    files = [kiwi(tmp_path, name, [0, 1, *range(3 if name == "Genova" else 2, 10)]) for name in NAMES]
    loaded = scene(files)
    assert loaded.capture.length == pytest.approx(7 * 512, abs=1)
    assert "0.0853 s are left out" in loaded.notes[0]
    early = scene(files, ReadOptions(receivers=STATIONS, window=Window(samples=500))).capture
    assert parse_datetime_ns(early.capture_time) == pytest.approx(NOON_NS, abs=1000)


def test_kiwisdr_without_a_gnss_fix_is_excluded(tmp_path):
    """A KiwiSDR without GNSS time is excluded, which is an error if fewer than three receivers remain."""
    files = [kiwi(tmp_path, name, age_s=255 if name == "Aosta" else 1) for name in NAMES]
    loaded = scene(files)
    assert ids(loaded) == [*NAMES[:3]]
    assert [(rx.id, "no GNSS fix" in rx.reason) for rx in loaded.ignored] == [("Aosta", True)]
    with pytest.raises(CaptureError, match=r"Aosta_iq\.wav: the receiver had no GNSS fix"):
        scene(files[1:])
    assert ids(scene([files[3], *(sigmf(tmp_path, name) for name in NAMES[:3])])) == [*NAMES[:3]]


@pytest.mark.parametrize(
    ("fault", "reason"),
    [({"start_ns": None}, "datetime"), ({"start_ns": 10**10}, "shares no time"), ({"centre": 1e6}, "shares no band")],
)
def test_receiver_without_a_common_time_or_band_is_excluded(tmp_path, fault, reason):
    """An unusable fourth receiver is excluded with a reason, and the remaining three form the scene."""
    loaded = scene([sigmf(tmp_path, "Aosta", **fault), *(sigmf(tmp_path, name) for name in NAMES[:3])])
    assert [(rx.id, reason in rx.reason) for rx in loaded.ignored] == [("Aosta", True)]


def test_renamed_kiwisdr_file_takes_gps_week_and_frequency_from_the_other_files(tmp_path):
    """A KiwiSDR file is still usable after renaming has removed the date and frequency from its name."""
    files = [kiwi(tmp_path, name) for name in NAMES]
    files[0] = files[0].rename(tmp_path / "temp_torino.wav")
    assert ids(scene(files)) == [*NAMES]


def test_files_with_embedded_positions_are_combined_without_a_receiver_table(tmp_path):
    """Simultaneous files from different positions are combined, but successive files of a moving receiver are not."""
    files = [
        sigmf(tmp_path, f"{rx.id}{part}", 123 + part * 200_000_000, place=rx.geolocation)
        for rx in STATIONS
        for part in range(2)
    ]
    assert scene(files, ReadOptions()).capture.array().shape == (4, 4800)
    drive = [sigmf(tmp_path, f"at{n}", n * 10**9, place=rx.geolocation) for n, rx in enumerate(STATIONS, 1)]
    assert len(list(load_scenes(drive, ReadOptions()))) == len(open_scenes(drive, ReadOptions())) == 4


def test_differently_tuned_recordings_are_shifted_to_their_common_band(tmp_path):
    """Recordings with different centre frequencies are shifted to a common centre.

    An annotated band keeps its absolute frequency.
    """
    centres = zip(NAMES, (CENTRE - 500, CENTRE + 1500, CENTRE), strict=False)
    capture = scene([sigmf(tmp_path, name, centre=hz, band=[(78e3, 79e3)]) for name, hz in centres]).capture
    assert (capture.center_frequency, capture.sample_rate) == (78_000, 10_000)
    assert capture.transmitter.band_hz == (0, 1000)


def test_known_clock_error_is_applied_before_finding_the_time_overlap(tmp_path):
    """A receiver that uses GPS time instead of UTC is included if its `time_error_ns` is 18 s."""
    files = [sigmf(tmp_path, name) for name in NAMES]
    files[0].write_text(files[0].read_text().replace("12:00:00", "12:00:18"))
    late = STATIONS[0].model_copy(update={"time_error_ns": 18e9})
    assert ids(scene(files, ReadOptions(receivers=(late, *STATIONS[1:])))) == [*NAMES]


def test_sigmf_annotation_selects_the_signal_band(tmp_path):
    """An annotated band survives windowing and resampling. If several bands are annotated, none is chosen."""
    path = sigmf(tmp_path, "x", band=[(78e3, 79e3)])
    capture = load(path).capture
    (source,) = open_scenes([path], ReadOptions())
    derived = [
        capture,
        capture.resampled(RATE + 1),
        next(cut(capture, window_s=0.1)),
        source.read(Stretch(0, 0, 0.1), None),
    ]
    assert {variant.transmitter for variant in derived} == {Transmitter(band_hz=(500, 1500))}
    several = load(sigmf(tmp_path, "x", band=[(78e3, 79e3), (75e3, 76e3)]))
    assert several.capture.transmitter is None
    assert "choose one with ReadOptions.band_hz" in several.notes[0]


@pytest.mark.parametrize(
    ("given", "stated"),
    [
        ({"band": "76k:77k"}, {"band_hz": (-1500, -500)}),
        ({"band": "76kHz-77kHz"}, {"band_hz": (-1500, -500)}),
        ({"band": "-1.5k:-500"}, {"band_hz": (-1500, -500)}),
        ({"band": "1k:2k"}, {"band_hz": (1000, 2000)}),
        ({"propagation": "line-of-sight"}, {"propagation": "line_of_sight"}),
        ({"height": "10km", "height_sigma": "300"}, {"height_m": 10_000, "height_sigma_m": 300}),
    ],
)
def test_transmitter_options_override_the_file_annotation(tmp_path, given, stated):
    """Each transmitter option sets its own field and keeps the other values from the file."""
    capture = load(sigmf(tmp_path, "x", band=[(78e3, 79e3)]), FileOptions(**given).reading()).capture
    assert capture.transmitter == Transmitter(**{"band_hz": (500, 1500)} | stated)


@pytest.mark.parametrize(
    ("given", "message"),
    [
        ({"band": "5k"}, "it must be LOW:HIGH"),
        ({"band": "145M:146M"}, "was not recorded: the recording covers ±6000 Hz around 77500 Hz"),
        ({"propagation": "tropo"}, "--propagation.*'ground', 'sky' or 'line_of_sight'"),
        ({"height": "high"}, "--height: 'high' is not a length"),
        ({"height": "1km", "propagation": "ground"}, "--height applies only if the propagation is `line_of_sight`"),
        (
            {"height": "1km", "propagation": "sky"},
            "--height is the reflection height in metres, and must be at least 50 km",
        ),
        ({"height": "300km"}, "--height may be at most 100 km; .* set the propagation to `sky`"),
    ],
)
def test_invalid_transmitter_options_are_rejected(tmp_path: Path, given, message):
    """An invalid `--band`, `--propagation` or `--height` raises an error that explains the problem."""
    with pytest.raises(CaptureError, match=message):
        load(sigmf(tmp_path, "x"), FileOptions(**given).reading())
