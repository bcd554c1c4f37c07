"""Tests that jobs leave no reference cycles, which would keep their samples in memory."""

import asyncio
import gzip
from dataclasses import replace
from functools import cache

import numpy as np
import pytest
import redis
from typer.testing import CliRunner

from heimdall import Capture, HeimdallClient, LocalizationError, Locator, locate, locate_all
from heimdall.inference.builtin import BUILTIN
from heimdall.inference.parsing.recording import JobDataset
from heimdall.numerics.arrival.recordings import AlignedRecordings
from heimdall.wire.sigmf import SampleRange
from heimdall_apps.cli.main import app
from tests.support.bad_jobs import BAD_JOBS
from tests.support.bands import busy, write
from tests.support.garbage import cyclic_garbage
from tests.support.hard_scenes import write_scene
from tests.support.models import tone
from tests.support.networks import Layout, builtin
from tests.support.services import running_service
from tests.support.station import publisher

LAYOUT = Layout.random(np.random.default_rng(1), 5, 60e3)


@cache
def kinds():
    """Return named jobs for the built-in model, each paired with its expected error code or None."""
    lengths_m = LAYOUT.ground_m()
    short, long = LAYOUT.capture(lengths_m), LAYOUT.capture(lengths_m, samples=1 << 16)
    lost = long.array().copy()
    lost[2, 30_000:] = np.roll(lost[2], -40)[30_000:]
    windows = [SampleRange(sample_start=0, sample_count=count) for count in (2048, 1024, 8)]
    return {
        "short": (short, None),
        "long": (long, None),
        "lost samples": (replace(long, samples=lost), None),
        "a deaf receiver": (LAYOUT.capture(lengths_m, deaf=[4]), None),
        "windows": (replace(short, windows=windows[:2]), None),
        "arrivals": (LAYOUT.arrivals(lengths_m), None),
        "silence": (LAYOUT.capture(lengths_m, deaf=range(5)), "receiver_mismatch"),
        "too short": (short.part(0, 8), "too_few_samples"),
        "a short window": (replace(short, windows=windows), "too_few_samples"),
        "overflow": (replace(short, samples=short.array() * 1e30), "non_finite_iq"),
    }


def test_garbage_detector_finds_a_deliberate_cycle():
    """`cyclic_garbage` detects a deliberate cycle, which shows that the other tests can fail."""

    def leak():
        def again():
            return again

    with cyclic_garbage() as garbage:
        leak()
    assert any(name.endswith(".again") for name in garbage)


def test_garbage_detector_ignores_only_the_cycle_of_redis_info(redis_url):
    """Polling Redis's `INFO` is not reported as garbage, and does not hide another cycle."""
    with redis.Redis.from_url(redis_url) as connection:
        connection.ping()
        with cyclic_garbage() as garbage:
            connection.info("memory")
            cycle = ([],)
            cycle[0].append(cycle)
            del cycle
    assert garbage == {"tuple": 1, "list": 1}


def code_of(action, *arguments, **options):
    """Call `action`, and return the code of the `LocalizationError` it raises, or None on success."""
    try:
        action(*arguments, **options)
    except LocalizationError as error:
        return error.code
    return None


@pytest.mark.parametrize("kind", kinds())
def test_local_job_leaves_no_reference_cycle(kind):
    """Locating a job in the local process leaves no reference cycle.

    Each job runs twice and only the second run is checked, because the first may import modules and fill caches.
    """
    job, code = kinds()[kind]
    code_of(builtin().request, job)
    with cyclic_garbage() as garbage:
        assert code_of(builtin().request, job) == code
    assert not garbage


@pytest.mark.parametrize("name", ["two_at_once", "nbfm_offsets", "rates", "overflow", "noise_only", "lost_block"])
@pytest.mark.slow
def test_locating_files_leaves_no_reference_cycle(name, tmp_path):
    """Reading, aligning, resampling and locating recordings creates no cyclic garbage."""
    write_scene(name, tmp_path)
    files = sorted([*tmp_path.glob("*.sigmf-meta"), *tmp_path.glob("*.wav")])
    options = {"receivers": tmp_path / "receivers.csv", "time_sigma_ns": 100}
    code_of(locate, files, **options)
    with cyclic_garbage() as garbage:
        assert (code_of(locate, files, **options) is None) == (name != "noise_only")
    assert not garbage


def test_locate_all_function_leaves_no_reference_cycles_except_in_its_model():
    """The only cyclic garbage from `locate_all` is the model it loads, whose caches refer back to it."""
    locate_all(busy().capture)
    with cyclic_garbage() as of_a_model:
        Locator()
    with cyclic_garbage() as garbage:
        assert len(locate_all(busy().capture)) == 4
    assert garbage.keys() <= of_a_model.keys()


@pytest.mark.parametrize("where", ["local", "queued"])
@pytest.mark.slow
async def test_locate_all_command_keeps_no_samples_in_reference_cycles(own_station, tmp_path, where):
    """`locate --all` leaves no IQ samples in reference cycles. The cycles that its option parser creates hold none."""
    own_station.registry.register(BUILTIN, alias="production")
    way = ["--local"] if where == "local" else ["--amqp-url", own_station.amqp_url, "--timeout=120"]
    line = ["locate", "--all", "--json", *way, str(write(tmp_path, busy().capture))]
    async with running_service(own_station):
        with cyclic_garbage() as garbage:
            printed = (await asyncio.to_thread(CliRunner().invoke, app, line)).stdout
    assert len(printed.splitlines()) == 4
    assert not {Capture.__name__, AlignedRecordings.__name__, JobDataset.__name__} & set(garbage)


@pytest.mark.parametrize("cache_enabled", [False, True])
@pytest.mark.slow
async def test_worker_with_builtin_model_leaves_no_reference_cycles(own_station, cache_enabled):
    """Neither worker nor client creates cycles for single, batched or duplicate jobs."""
    own_station.registry.register(BUILTIN, alias="production")

    async def ask(kind, job_id):
        (job, code), found = kinds()[kind], None
        try:
            await client.request(job, job_id=f"{job_id}-{kind.replace(' ', '-')}", timeout=120)
        except LocalizationError as error:
            found = error.code
        assert found == code

    async with (
        running_service(own_station, cache_enabled=cache_enabled),
        HeimdallClient(own_station.amqp_url) as client,
    ):
        await asyncio.gather(*(ask(kind, "first") for kind in kinds()))
        with cyclic_garbage() as garbage:
            for kind in kinds():
                await ask(kind, "alone")
            for _ in range(2):
                await asyncio.gather(*(ask(kind, "together") for kind in kinds()))
    assert not garbage


async def test_invalid_jobs_leave_no_reference_cycles_in_the_worker(own_station):
    """A mix of valid jobs and every kind of invalid job creates no cyclic garbage."""

    async def send_all():
        good = [{}, {"body": gzip.compress(tone()), "properties": {"content_encoding": "gzip"}}]
        answers = await asyncio.gather(
            *(jobs.locate(**job) for job in [*good, *(make() for make in BAD_JOBS.values())])
        )
        assert [answer.code for answer in answers] == [None, None, *BAD_JOBS]

    async with running_service(own_station), publisher(own_station.amqp_url) as jobs:
        await send_all()
        with cyclic_garbage() as garbage:
            await send_all()
    assert not garbage
