"""Tests for the jobs that the benchmark workloads generate and the schedule on which they are sent."""

import hashlib

import numpy as np
import pytest

from bench.claims.fetching import Fetcher
from bench.file_server import file_server
from bench.traffic.generator import schedule
from bench.workloads import WORKLOADS
from heimdall.inference.parsing.reading import read_sigmf
from heimdall.inference.parsing.recording import decode_capture
from tests.support.scripted_store import use_only


@pytest.mark.parametrize("name", [name for name in WORKLOADS if name != "arrivals"])
def test_generated_jobs_match_the_workload_specification(name: str) -> None:
    """A generated job decodes to the specified number of receivers and samples, without clipping."""
    workload = WORKLOADS[name]
    body = workload.marked(workload.make_bodies(1)[0], 7)
    assert len(body) == workload.body_bytes
    capture = decode_capture(read_sigmf(workload.sigmf(), body), 0)
    assert capture.samples.shape == (workload.plan.receivers, workload.plan.n_samples)
    assert len(capture.receivers) == workload.plan.receivers
    assert not capture.clipped


@pytest.mark.parametrize("name", ["tiny", "network", "arrivals"])
def test_no_two_jobs_share_a_body(name: str) -> None:
    """Embedding the job number makes each body unique, even when all bodies come from one recording."""
    workload = WORKLOADS[name]
    body = workload.make_bodies(1)[0]
    numbers = [*range(100), 8_191, 8_192, 8_193, 999_999]
    digests = {hashlib.sha256(workload.marked(body, number)).digest() for number in numbers}
    assert len(digests) == len(numbers)


def test_capture_times_are_unique_and_every_eighth_job_moves_a_receiver() -> None:
    """Each job has a different capture time, and the first receiver is displaced in every eighth job."""
    workload = WORKLOADS["network"]
    read = [read_sigmf(workload.sigmf(number), bytes(workload.body_bytes)) for number in range(33)]
    assert len({recording.capture_time for recording in read}) == len(read)
    places = [[receiver.geolocation.coordinates for receiver in recording.receivers] for recording in read]
    assert [number for number, found in enumerate(places) if found[0] != places[0][0]] == [8, 16, 24, 32]
    assert len({tuple(found[0]) for found in places}) == 5
    assert all(found[1:] == places[0][1:] for found in places)


def test_jobs_are_scheduled_at_constant_intervals_on_every_connection() -> None:
    """All jobs are sent in order, at constant intervals on each connection."""
    due, line = schedule(500.0, 4.0, 20)
    assert len(due) == pytest.approx(2000, abs=20)
    assert (np.diff(due) >= 0).all()
    assert due[-1] < 4.0
    for connection in range(20):
        np.testing.assert_allclose(np.diff(due[line == connection]), 20 / 500.0)


def test_peers_fetch_the_samples_of_a_job_that_lists_urls(monkeypatch, tmp_path) -> None:
    """The store's files hold the workload's recordings. Their last sample tells apart jobs of the same recording."""
    workload = WORKLOADS["claims"]
    with file_server(workload) as server:
        use_only(monkeypatch, tmp_path, server.environment)
        first, again = Fetcher().datasets([workload.sent(b"", number) for number in (1, 65)])
    frame = 8 * workload.plan.receivers
    assert first[:-frame] == again[:-frame] == workload.make_bodies(64)[1][:-frame]
    assert first != again
