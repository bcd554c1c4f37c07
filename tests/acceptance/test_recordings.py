"""Tests that a worker processes recordings from real receivers."""

import json
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from heimdall import HeimdallClient, ReadOptions, load
from heimdall.wire.result import LocalizationResult
from tests.support.models import write_model
from tests.support.rfc7946 import assert_rfc7946
from tests.support.station import Station, publisher

ISM_AND_ADSB = [
    ("ism-433/ask.complex", "cf32_le"),
    ("ism-433/fsk.complex", "cf32_le"),
    ("ism-433/esaver.complex16s", "ci8"),
    ("adsb-1090/modes1.cu8", "cu8"),
]
MAX_SAMPLES = 131_072


@pytest.fixture
def any_rate_station(own_station: Station, tmp_path: Path) -> Station:
    """Start a worker whose model accepts any sample rate and receiver position."""
    model = write_model(tmp_path / "any.onnx", sample_rate=None, area=None)
    own_station.registry.register(model, alias="production")
    own_station.worker()
    return own_station


def raw_metadata(datatype: str, rate: float) -> dict[str, Any]:
    """Build minimal SigMF metadata for a raw IQ file."""
    info = {"core:datatype": datatype, "core:sample_rate": rate, "core:version": "1.2.0"}
    return {"global": info, "captures": [{"core:sample_start": 0}], "annotations": []}


@pytest.mark.slow
async def test_raw_iq_recordings_give_valid_results(recordings: Path, any_rate_station: Station) -> None:
    """ISM and ADS-B recordings in cf32, ci8 and cu8 give valid results. A real-valued recording is rejected."""
    async with publisher(any_rate_station.amqp_url) as jobs:
        for name, datatype in ISM_AND_ADSB:
            frame = {"cf32_le": 8, "ci8": 2, "cu8": 2}[datatype]
            body = (recordings / name).read_bytes()[: frame * MAX_SAMPLES]
            answer = await jobs.locate(body[: len(body) // frame * frame], sigmf=raw_metadata(datatype, 2e6))
            result = LocalizationResult.model_validate_json(answer.body)
            assert np.isfinite(result.covariance_m2).all(), name
            assert_rfc7946(result.geojson)
        logo = recordings / "sigmf-logo-real" / "sigmf_logo"
        sigmf = json.loads(logo.with_suffix(".sigmf-meta").read_text())
        answer = await jobs.locate(logo.with_suffix(".sigmf-data").read_bytes(), sigmf=sigmf)
        assert answer.code == "unsupported_datatype"


@pytest.mark.slow
async def test_collection_of_three_kiwisdr_recordings_gives_one_result(
    recordings: Path, any_rate_station: Station
) -> None:
    """Three recordings of DCF77 are trimmed to their overlap and located as a single job."""
    loaded = load(recordings / "kiwi-dcf77-2020" / "dcf77.sigmf-collection", ReadOptions())
    async with HeimdallClient(any_rate_station.amqp_url) as client:
        result = await client.locate(loaded.capture, timeout=60)
    assert len(result.receivers_used) == 3
    assert result.center_frequency_hz == pytest.approx(77_500, abs=5_000)
    assert np.isfinite(result.covariance_m2).all()
    assert_rfc7946(result.geojson)
