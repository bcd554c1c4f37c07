"""Render the HTML report's diagnostic plots: a spectrogram, and two charts for each pair of receivers."""

from collections.abc import Sequence
from typing import Final

import numpy as np

from heimdall.inputs.job.capture import Capture
from heimdall.numerics.geo.paths import travel_time_s
from heimdall.output.entries import Found
from heimdall.output.page.chart import Chart, Range
from heimdall.output.page.evidence import Correlation, PairSearch, correlations, spectrogram
from heimdall.output.page.maps import Pair, pairs_of
from heimdall.output.page.svg_map import text
from heimdall.wire.result import Signal

_VIEW_OVER_BAND: Final = 4
"""Maximum ratio of a spectrogram's frequency range to the bandwidth of the located signal."""
_RANGE_DB: Final = (20.0, 70.0)
"""Minimum and maximum dynamic range of a spectrogram's grey scale.

The minimum keeps pure noise dark. The maximum avoids spending shades on a filter's stopband.
"""
_GREY_STEP: Final = 8
"""Quantisation step of the grey levels. The resulting 32 shades look as good as 256, and take half the bytes."""
_MOST_PAIRS: Final = 12
_MARGIN: Final = 1.2
"""Factor by which a correlation plot's axis extends beyond the delays that it must show."""
_PEAK_WIDTHS: Final = 3.0
"""Minimum half-width of a correlation plot, as a multiple of the width of the correlation peak.

The peak of a narrowband signal can be wider than the whole range of possible delays.
"""
_POINTS: Final = 400
_HEARD_SHARE: Final = 0.4
"""Minimum height of a time slice's correlation peak, as a fraction of the highest peak of any slice.

A lower peak is treated as noise, and its delay is not plotted.
"""
_IN_MHZ_FROM: Final = 30e6
"""Centre frequency from which axes are labelled in MHz. HF and lower frequencies are customarily given in kHz."""
_US: Final = 1e6


def spectrogram_panel(fixes: Sequence[tuple[Found, str]]) -> str:
    """Render a capture's spectrogram, with a coloured box around each signal that was located."""
    found = fixes[0][0]
    capture, parts = found.capture, [(entry, part, colour) for entry, colour in fixes for part in entry.fix.parts()]
    if capture is None or not parts:
        return ""
    best = max(found.fix.arrivals, key=lambda arrival: arrival.coherence or 0.0, default=None)
    channel = _channels(capture).get(best.id, 0) if best else 0
    level_db, band_hz = spectrogram(capture, channel, _view_hz([part for _, part, _ in parts], capture.sample_rate))
    noise_db, strongest_db = np.percentile(level_db, (20, 99.9))
    black_db = max(noise_db, strongest_db - _RANGE_DB[1])
    white_db = max(strongest_db, black_db + _RANGE_DB[0])
    grey = np.interp(level_db, (black_db, white_db), (0, 255)).astype(np.uint8) // _GREY_STEP * _GREY_STEP

    centre_hz = capture.center_frequency or 0.0
    size, unit = (1e6, "MHz") if centre_hz >= _IN_MHZ_FROM else (1e3, "kHz" if centre_hz else "kHz from the centre")

    def on_axis(band: Range) -> Range:
        return (centre_hz + band[0]) / size, (centre_hz + band[1]) / size

    chart = Chart((found.start_s, found.start_s + capture.duration_s), on_axis(band_hz))
    chart.image(grey.astype(np.uint8))
    for entry, part, colour in parts:
        start_s = entry.start_s + part.start_s
        chart.box((start_s, start_s + part.duration_s), on_axis(part.band_hz), f"part {colour}".strip(), entry.name)
    for entry, colour in fixes if len(fixes) > 1 else ():
        if longest := max(entry.fix.parts(), key=lambda part: part.duration_s, default=None):
            chart.label(
                entry.start_s + longest.start_s, sum(on_axis(longest.band_hz)) / 2, entry.name, f"name {colour}"
            )
    heard_by = f" at {text(capture.receivers[channel].id)}" if capture.receivers else ""
    boxes = "The box marks the band and time span that were used." if len(parts) == 1 else "Each box is an emission."
    colours = (
        " It has the colour of its transmitter on the map, and each transmitter's longest box carries its name."
        if len(fixes) > 1
        else ""
    )
    picture = chart.svg("seconds", unit, "spectrogram tall" if len(fixes) > 1 else "spectrogram")
    return (
        f'<figure class="wide">{picture}<figcaption><b>Spectrogram'
        f"{heard_by}</b>, {white_db - black_db:.0f} dB from black to white. {boxes}{colours}</figcaption></figure>"
    )


def correlation_panels(found: Found) -> str:
    """Render two charts for each pair of receivers: correlation against delay, and delay against time."""
    capture, fix = found.capture, found.fix
    pairs = pairs_of(fix, with_deaf=True)[:_MOST_PAIRS]
    if (
        capture is None
        or fix.signal is None
        or not pairs
        or not {arrival.id for arrival in fix.arrivals} <= set(_channels(capture))
    ):
        return ""
    channels, peak_s = _channels(capture), 1 / (fix.signal.band_hz[1] - fix.signal.band_hz[0])
    arrivals = {arrival.id: arrival for arrival in fix.arrivals}
    searches = [
        PairSearch(
            channels[pair.first.id],
            channels[pair.second.id],
            max(_MARGIN * max(_allowed_s(pair), abs(_measured_s(pair) or 0.0)), _PEAK_WIDTHS * peak_s),
        )
        for pair in pairs
    ]
    measured = correlations(capture, fix.signal, [arrivals.get(name) for name in channels], searches)
    if not measured:
        return ""
    start_s = found.start_s + fix.signal.start_s
    span_s = start_s, start_s + fix.signal.duration_s
    figures = "".join(
        f'<figure class="{pair.colour}"><figcaption><b class="swatch">{text(pair.name)}</b> {_verdict(pair)}'
        f"</figcaption>{_over_delay(pair, curve)}{_over_time(pair, curve, found.start_s, span_s, peak_s)}</figure>"
        for pair, curve in zip(pairs, measured, strict=True)
    )
    return (
        '<p class="note"><b>Correlations.</b> The dashed line marks the delay that was used. A good pair of receivers '
        "has one clear peak there, and its delay is constant over time. The distance between the two receivers allows "
        f'only the shaded delays.</p><div class="pairs">{figures}</div>'
    )


def _over_delay(pair: Pair, correlation: Correlation) -> str:
    # Each drawn point is the highest of its stretch, so that no narrow peak is lost.
    delays_us, strength = _US * correlation.delays_s, correlation.strength
    stretches = np.array_split(np.arange(len(strength)), min(_POINTS, len(strength)))
    drawn = [stretch[strength[stretch].argmax()] for stretch in stretches]
    top = 1.1 * float(strength.max()) or 1.0
    chart, allowed_us = Chart((delays_us[0], delays_us[-1]), (0, top)), _US * _allowed_s(pair)
    chart.box((-allowed_us, allowed_us), (0, top), "allowed", "Delays that the distance allows")
    chart.line(delays_us[drawn], strength[drawn], "correlation")
    if (measured_s := _measured_s(pair)) is not None:
        chart.line([_US * measured_s] * 2, (0, top), "measured")
    return chart.svg("delay, µs", "correlation")


def _over_time(pair: Pair, correlation: Correlation, start_s: float, span_s: Range, peak_s: float) -> str:
    heard = correlation.peak_strengths >= _HEARD_SHARE
    measured_s = _measured_s(pair)
    delays_us = _US * correlation.peak_delays_s[heard]
    shown_us = [*delays_us, *([] if measured_s is None else [_US * measured_s])] or [0.0]
    margin_us = max(np.ptp(shown_us) / 4, _US * peak_s / 50)
    chart = Chart(span_s, (min(shown_us) - margin_us, max(shown_us) + margin_us))
    if measured_s is not None:
        chart.line(span_s, [_US * measured_s] * 2, "measured")
    chart.dots(start_s + correlation.times_s[heard], delays_us, "delay")
    return chart.svg("seconds", "delay over time, µs", "low")


def _verdict(pair: Pair) -> str:
    measured_s = _measured_s(pair)
    return f"not detected by {text(pair.first.id)}" if measured_s is None else f"{_US * measured_s:+,.3f} µs"


def _measured_s(pair: Pair) -> float | None:
    first_ns, second_ns = pair.first.delay_ns, pair.second.delay_ns
    return None if first_ns is None or second_ns is None else 1e-9 * (first_ns - second_ns)


def _allowed_s(pair: Pair) -> float:
    first, second = (
        (arrival.geolocation.latitude, arrival.geolocation.longitude, 0.0) for arrival in (pair.first, pair.second)
    )
    return float(travel_time_s(first, second))


def _channels(capture: Capture) -> dict[str, int]:
    return {receiver.id: channel for channel, receiver in enumerate(capture.receivers)}


def _view_hz(parts: Sequence[Signal], rate: float) -> Range:
    low, high = min(part.band_hz[0] for part in parts), max(part.band_hz[1] for part in parts)
    width = min(rate, _VIEW_OVER_BAND * (high - low))
    start = min(max((low + high - width) / 2, -rate / 2), rate / 2 - width)
    return start, start + width
