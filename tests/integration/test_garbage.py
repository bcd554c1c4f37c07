"""No kind of job leaves a reference cycle, which would keep its samples in memory: in a worker, or in this process."""

import asyncio
import gzip
from dataclasses import replace
from functools import cache

import numpy as np
import pytest
from typer.testing import CliRunner

from heimdall import Capture, HeimdallClient, LocalizationError, Locator, locate, locate_all
from heimdall.cli import app
from heimdall.dsp.arrival.recordings import AlignedRecordings
from heimdall.jobs.recording import JobDataset
from heimdall.solver import BUILTIN
from heimdall.wire.sigmf import SampleRange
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
    """Jobs for the built-in model by name, each with the code of its error, if any."""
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


def test_a_cycle_is_found():
    """Proves that the other tests can fail."""

    def leak():
        def again():
            return again

    with cyclic_garbage() as garbage:
        leak()
    assert any(name.endswith(".again") for name in garbage)


def code_of(action, *arguments, **options):
    """The code of the error that an action raises, or None."""
    try:
        action(*arguments, **options)
    except LocalizationError as error:
        return error.code
    return None


@pytest.mark.parametrize("kind", kinds())
def test_a_local_job(kind):
    """The first of its kind may import and cache what it needs."""
    job, code = kinds()[kind]
    code_of(builtin().request, job)
    with cyclic_garbage() as garbage:
        assert code_of(builtin().request, job) == code
    assert not garbage


@pytest.mark.parametrize("name", ["two_at_once", "nbfm_offsets", "rates", "overflow", "noise_only", "lost_block"])
@pytest.mark.slow
def test_local_files(name, tmp_path):
    """They are read, aligned and resampled first."""
    write_scene(name, tmp_path)
    files = sorted([*tmp_path.glob("*.sigmf-meta"), *tmp_path.glob("*.wav")])
    options = {"receivers": tmp_path / "receivers.csv", "time_sigma_ns": 100}
    code_of(locate, files, **options)
    with cyclic_garbage() as garbage:
        assert (code_of(locate, files, **options) is None) == (name != "noise_only")
    assert not garbage


def test_every_transmitter_of_a_band():
    """Only the model that it loads is left, whose caches refer to it."""
    locate_all(busy().capture)
    with cyclic_garbage() as of_a_model:
        Locator()
    with cyclic_garbage() as garbage:
        assert len(locate_all(busy().capture)) == 4
    assert garbage.keys() <= of_a_model.keys()


@pytest.mark.parametrize("where", ["local", "queued"])
@pytest.mark.slow
async def test_the_command_for_every_transmitter(own_station, tmp_path, where):
    """Its parser of options leaves cycles, but none holds samples."""
    own_station.registry.register(BUILTIN)
    way = ["--local"] if where == "local" else ["--amqp-url", own_station.amqp_url, "--timeout=120"]
    line = ["locate", "--all", "--json", *way, str(write(tmp_path, busy().capture))]
    async with running_service(own_station):
        with cyclic_garbage() as garbage:
            printed = (await asyncio.to_thread(CliRunner().invoke, app, line)).stdout
    assert len(printed.splitlines()) == 4
    assert not {Capture.__name__, AlignedRecordings.__name__, JobDataset.__name__} & set(garbage)


@pytest.mark.parametrize("cache_enabled", [False, True])
@pytest.mark.slow
async def test_a_worker_with_the_built_in_model(own_station, cache_enabled):
    """Each kind alone, all in one batch, and each again under its id. The client in this process leaves none either."""
    own_station.registry.register(BUILTIN)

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


async def test_a_worker_with_bad_jobs(own_station):
    """Every error that a publisher can cause, beside good jobs."""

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
