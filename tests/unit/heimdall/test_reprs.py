"""Tests that what a notebook prints for an exported object fits on a screen."""

import asyncio
import inspect
from dataclasses import is_dataclass, replace

import numpy as np
import pytest
from pydantic import BaseModel

import heimdall
from heimdall.testing import LocalClient, ReceivedJob
from heimdall.wire.problems import ErrorCode
from tests.promises.answers import CORPUS
from tests.support import fake_worker

SCREEN = 1500
"""Characters that fit on a screen."""
RECEIVERS = [heimdall.receiver(f"rx{n}", latitude=45, longitude=7 + n / 100, time_sigma_ns=50) for n in range(64)]


@pytest.fixture(scope="module")
def large():
    """Return a large instance of each exported class that holds data."""
    loaded = heimdall.load(CORPUS / "scene.sigmf-meta")
    windows = [heimdall.SampleRange(sample_start=start, sample_count=8) for start in range(200)]
    capture = heimdall.Capture(samples=np.ones((64, 999), "c8"), sample_rate=48e3, receivers=RECEIVERS, windows=windows)
    arrivals = heimdall.Arrivals(receivers=[heimdall.Arrival(**dict(rx), arrival_ns=10**18) for rx in RECEIVERS])
    client = LocalClient()
    result = asyncio.run(client.locate(loaded))
    transmitters = heimdall.locate_all(loaded)
    return [
        *(replace(loaded, notes=("a long note " * 20,) * 50), loaded.capture, capture, windows[0], *client.jobs),
        *(arrivals, arrivals.receivers[0], RECEIVERS[0], RECEIVERS[0].geolocation),
        *(heimdall.Transmission("a", arrivals), heimdall.Transmission("b", loaded.capture)),
        *(heimdall.ReadOptions(receivers=RECEIVERS), heimdall.Window(), heimdall.Within(radius_m=5)),
        *(heimdall.Transmitter(height_m=5), heimdall.Calibration.read(CORPUS.parent / "released/0dfad63/clocks.csv")),
        *(
            result,
            fake_worker.batch_result("a", 256),
            fake_worker.problem("a", ErrorCode.EXPIRED),
            heimdall.Track().update(result),
        ),
        *(transmitters[0], heimdall.Transmitters([*transmitters] * 100, {}, [])),
    ]


def test_every_exported_data_class_has_a_short_repr(large):
    """No repr lists samples, or all of many receivers. A newly exported class must be added here."""
    exported = [value for name in heimdall.__all__ if inspect.isclass(value := getattr(heimdall, name))]
    of_data = [kind for kind in (*exported, ReceivedJob) if is_dataclass(kind) or issubclass(kind, BaseModel | list)]
    assert [kind for kind in of_data if not any(isinstance(value, kind) for value in large)] == []
    assert [type(value) for value in large if len(repr(value)) > SCREEN] == []


def test_repr_of_a_capture_describes_it():
    """The repr gives the size, the rate, the frequency, the time and the receivers."""
    assert repr(fake_worker.capture()) == (
        "<Capture: 2 channel(s) of 1,000 samples; 0.02 s at 50,000 S/s; 145.5 MHz; 2026-01-09T15:00:02.123456789Z; "
        "receivers Torino, Genova>"
    )


def test_repr_of_a_client_hides_the_password():
    """A client shows where it connects, so that it is safe in a shared notebook."""
    shown = repr(heimdall.BlockingClient("amqp://me:secret@broker/lab"))
    assert shown == "<BlockingClient of <HeimdallClient: amqp://me@broker/lab, routing key localize>>"
