"""Recordings with pitfalls that can cause a wrong fix, generated independently of the project's simulator.

A transmitter sends a sum of tones, which can be evaluated at any instant. So each receiver may have its own rate, start
and gaps, and no interpolation is involved.
"""

import json
import math
import struct
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path

import numpy as np
from geographiclib.geodesic import Geodesic

from heimdall.wire.time import format_datetime_ns, parse_datetime_ns
from tests.unit.heimdall.inputs.files.test_formats import chunk, fmt, riff

SPEED_M_S, EARTH_RADIUS_M = 299_792_458 / 1.0003, 6_371_000
NOON_NS = parse_datetime_ns("2026-03-04T12:00:00Z")
NOON_OF_GPS_WEEK_S = 3 * 86_400 + 43_200 + 18
BLOCK = 512
"""Number of samples in each timestamped KiwiSDR block."""

TOWNS = {"Torino": (45.044, 7.672), "Genova": (44.395, 8.956), "Milano": (45.478, 9.123)}
VILLAGES = {"Giaveno": (45.03, 7.27), "Montanaro": (45.234, 7.857), "Coazze": (45.048, 7.238), "Giovi": (44.561, 8.956)}
FAR_APART = {"South": (46.5, 8.8), "East": (51.47, 11.98), "West": (51.5, 3.6)}
NEAR, OTHER, FAR = (45.0, 8.5), (44.8, 8.2), (50.9, 6.0)

Waveform = Callable[[np.ndarray], np.ndarray]


def noise_like(seed, width_hz=8000.0, centre_hz=0.0, tones=200) -> Waveform:
    """Return a noise-like waveform of unit power, made of tones with random frequencies and phases."""
    rng = np.random.default_rng(seed)
    frequencies_hz, phases = centre_hz + width_hz * rng.uniform(-0.5, 0.5, tones), rng.uniform(0, 1, tones)
    return lambda time_s: (
        sum(np.exp(2j * np.pi * (hz * time_s + phase)) for hz, phase in zip(frequencies_hz, phases, strict=True))
        / math.sqrt(tones)
    )


def narrow_fm(seed, deviation_hz=2500.0) -> Waveform:
    """Return a narrowband FM waveform, modulated by random tones in the speech band."""
    rng = np.random.default_rng(seed)
    tones = list(zip(rng.uniform(300, 3000, 30), rng.uniform(0, 2 * np.pi, 30), strict=True))
    each_hz = deviation_hz / math.sqrt(len(tones))
    return lambda time_s: np.exp(
        1j * sum(each_hz / hz * np.sin(2 * np.pi * hz * time_s + phase) for hz, phase in tones)
    )


@dataclass(frozen=True)
class Station:
    """A simulated receiver and the imperfections of its recording.

    Attributes:
        tuning_hz: offset from the common centre frequency, which is recorded in the metadata.
        mistuning_hz: additional frequency error, which is not recorded in the metadata.
        late_ns: error added to the receiver's timestamps.
        lost: indices of dropped samples or, for a KiwiSDR, of dropped blocks.
        gain: gain applied to the signal but not to the noise.
    """

    name: str
    place: tuple[float, float]
    rate: float = 16_000.0
    start_s: float = 123_456e-9
    duration_s: float = 0.5
    tuning_hz: float = 0.0
    mistuning_hz: float = 0.0
    late_ns: int = 0
    lost: range = range(0)
    gain: float = 1.0
    has_gnss: bool = True

    def hear(self, transmitters, time_s, reflected_at_m=0.0):
        """Return this receiver's 16-bit IQ samples at the times `time_s` (seconds after noon), with 30 dB SNR."""
        rng = np.random.default_rng(list(self.name.encode()))
        heard = 0.03 / math.sqrt(2) * rng.normal(size=(len(time_s), 2)).view(complex)[:, 0]
        for place, waveform in transmitters.items():
            signal = waveform(time_s - _path_m(place, self.place, reflected_at_m) / SPEED_M_S)
            turns = rng.uniform() - (self.tuning_hz + self.mistuning_hz) * time_s
            heard += self.gain * signal * np.exp(2j * np.pi * turns)
        return np.rint(5000 * heard.view(float)).astype("<i2")


def _path_m(start, end, reflected_at_m):
    ground_m = Geodesic.WGS84.Inverse(*start, *end)["s12"]
    if not reflected_at_m:
        return ground_m
    # Twice the distance from the ground to the reflection point above the midpoint, by the law of cosines.
    angle, layer_m = ground_m / 2 / EARTH_RADIUS_M, EARTH_RADIUS_M + reflected_at_m
    return 2 * math.sqrt(EARTH_RADIUS_M**2 + layer_m**2 - 2 * EARTH_RADIUS_M * layer_m * math.cos(angle))


def _stations(places, **options):
    """Create a receiver at each position. An option given as a list has one value per receiver."""
    return [
        Station(
            name, place, **{key: value[index] if isinstance(value, list) else value for key, value in options.items()}
        )
        for index, (name, place) in enumerate(places.items())
    ]


def _write_sigmf(folder, transmitters, stations, *, placed=False):
    for station in stations:
        numbers = np.delete(np.arange(round(station.duration_s * station.rate)), station.lost)
        station.hear(transmitters, station.start_s + numbers / station.rate).tofile(
            folder / f"{station.name}.sigmf-data"
        )
        info = {"core:datatype": "ci16_le", "core:sample_rate": station.rate, "core:version": "1.2.0"}
        if placed:
            info["core:geolocation"] = {"type": "Point", "coordinates": station.place[::-1]}
        time = format_datetime_ns(NOON_NS + round(station.start_s * 1e9) + station.late_ns)
        tuned = {"core:frequency": 145.5e6 + station.tuning_hz}
        captures = [tuned | {"core:sample_start": 0, "core:global_index": 0, "core:datetime": time}]
        if station.lost:
            captures.append(tuned | {"core:sample_start": station.lost.start, "core:global_index": station.lost.stop})
        (folder / f"{station.name}.sigmf-meta").write_text(json.dumps({"global": info, "captures": captures}))
    _write_table(folder, stations)


def _write_kiwis(folder, transmitters, stations, files=(range(24),), frequency_hz=77_500, reflected_at_m=0.0):
    """Write KiwiSDR WAV files, one for each receiver and each range of blocks in `files`."""
    for index, station in enumerate(stations):
        rate = 12_001.1 + index / 10
        time_s = station.start_s + np.arange(files[-1].stop * BLOCK) / rate
        blocks = station.hear(transmitters, time_s, reflected_at_m).reshape(-1, 2 * BLOCK)
        for second, numbers in enumerate(files):
            chunks = []
            for number in (number for number in numbers if number not in station.lost):
                stamp = divmod(NOON_OF_GPS_WEEK_S * 10**9 + round(time_s[number * BLOCK] * 1e9), 10**9)
                chunks.append(chunk(b"kiwi", struct.pack("<BBII", 1 if station.has_gnss else 255, 0, *stamp)))
                chunks.append(chunk(b"data", blocks[number].tobytes()))
            name = f"20260304T12000{second}Z_{frequency_hz}_{station.name}_iq.wav"
            (folder / name).write_bytes(riff(fmt(rate=12_001), *chunks))
    _write_table(folder, stations)


def _write_table(folder, stations):
    rows = [f"{station.name},{station.place[0]},{station.place[1]},{station.late_ns}" for station in stations]
    (folder / "receivers.csv").write_text("\n".join(["name,latitude,longitude,time_error_ns", *rows, ""]))


def _write_other_tables(folder):
    numbered = [f"{index},{name},{lat},{lon}" for index, (name, (lat, lon)) in enumerate(TOWNS.items(), 1)]
    (folder / "numbered.csv").write_text("\n".join(["id,name,lat,lon", *numbered, ""]))
    commas = [f"{name},{lat},{lon}".replace(".", ",") for name, (lat, lon) in TOWNS.items()]
    (folder / "commas.csv").write_text("\n".join(["name,latitude,longitude", *commas, ""]))
    features = [
        {
            "type": "Feature",
            "id": str(index),
            "properties": {"name": name},
            "geometry": {"type": "Point", "coordinates": place[::-1]},
        }
        for index, (name, place) in enumerate(TOWNS.items())
    ]
    (folder / "numbered.geojson").write_text(json.dumps({"type": "FeatureCollection", "features": features}))


_ONE, _LONG_WAVE, _KIWIS = {NEAR: noise_like(1)}, {FAR: noise_like(2)}, _stations(FAR_APART)
_SIGMF = {
    "tables": (_ONE, _stations(TOWNS)),
    "geolocation": (_ONE, _stations(TOWNS)),
    "two_at_once": (_ONE | {OTHER: noise_like(3)}, _stations(TOWNS)),
    "off_centre": ({NEAR: noise_like(4, centre_hz=12_500)}, _stations(TOWNS, rate=48_000.0, duration_s=0.25)),
    "nbfm_offsets": ({NEAR: narrow_fm(5)}, _stations(TOWNS | VILLAGES, mistuning_hz=[0, 44, -31, 12, -40, 25, -7])),
    "burst_at_start": ({NEAR: lambda time_s: _ONE[NEAR](time_s) * (time_s < 0.05)}, _stations(TOWNS, duration_s=1.0)),
    "clock_error": (_ONE, _stations(TOWNS, late_ns=[0, 0, 5_000_000])),
    "tuned_apart": (_ONE, _stations(TOWNS, rate=24_000.0, tuning_hz=[0, 2000, -1000])),
    "overflow": (_ONE, _stations(TOWNS, lost=[range(0), range(0), range(100, 600)])),
    "rates": (_ONE, _stations(TOWNS, rate=[48_000.0, 32_000.0, 24_000.0], duration_s=0.4)),
    "seconds_apart": (_ONE, _stations(TOWNS, rate=12_000.0, start_s=[1e-4, 1.1357, 2.2918], duration_s=[3, 2, 0.8])),
}
_KIWI = {
    "skywave": (_LONG_WAVE, _KIWIS, {"frequency_hz": 7_000_000, "reflected_at_m": 300e3}),
    "noise_only": ({}, _KIWIS, {"frequency_hz": 7_000_000}),
    "two_hear": (_LONG_WAVE, _stations(FAR_APART, gain=[1, 1, 0]), {}),
    "split_files": (_LONG_WAVE, _KIWIS, {"files": (range(12), range(12, 24))}),
    "no_gps": (_LONG_WAVE, [*_KIWIS, Station("Paris", (48.8, 2.4), has_gnss=False)], {}),
    "lost_block": (_LONG_WAVE, [*_KIWIS[:2], replace(_KIWIS[2], lost=range(2, 3))], {"files": (range(30),)}),
}


def write_scene(name: str, folder: Path) -> list[tuple[float, float]]:
    """Write a scene's recordings and receiver tables, and return each transmitter's (latitude, longitude)."""
    if name in _KIWI:
        transmitters, stations, options = _KIWI[name]
        _write_kiwis(folder, transmitters, stations, **options)
    else:
        transmitters, stations = _SIGMF[name]
        _write_sigmf(folder, transmitters, stations, placed=name == "geolocation")
        _write_other_tables(folder)
    return list(transmitters)
