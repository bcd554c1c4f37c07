"""Tests of a worker with a model of 160 MiB, which is large enough to be packed and shared."""

import shutil
from pathlib import Path

import onnx
import psutil
import pytest

from tests.support.ballast import save_split, with_ballast
from tests.support.models import tone, write_model
from tests.support.processes import of_each
from tests.support.station import Station, command, publisher
from tests.support.waiting import until

MIB = 1 << 20
pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]


def write_large(path: Path, layers: int) -> Path:
    """Write the test model with further matrices of 16 MiB each, in a file of their own."""
    return save_split(with_ballast(2048, layers)(onnx.load(write_model(path))), path, f"{path.name}.data")


@pytest.fixture(scope="module")
def large(tmp_path_factory: pytest.TempPathFactory):
    """Yield a model of 160 MiB."""
    folder = tmp_path_factory.mktemp("large")
    yield write_large(folder / "net.onnx", layers=10)
    shutil.rmtree(folder)


def packed_weights(pid: int) -> dict[int, list]:
    """Return the mappings of packed weights, for each process of a worker that has any."""
    found, parent = {}, psutil.Process(pid)
    for process, mappings in of_each([parent, *parent.children()], psutil.Process.memory_maps).items():
        if maps := [mapping for mapping in mappings if mapping.path.endswith("packed/weights")]:
            found[process.pid] = maps
    return found


async def test_processes_without_a_state_folder_share_one_copy(own_station: Station, large: Path, tmp_path: Path):
    """Both map the same file and copy none of it. Their temporary folder ends with them."""
    version = own_station.registry.register(large, alias="production")
    (temporary := tmp_path / "tmp").mkdir()
    worker = own_station.worker(HEIMDALL_PROCESSES="2", HEIMDALL_STATE_DIR="", TMPDIR=str(temporary))
    await until(lambda: worker.log_text().count("model.serving") == 2)
    async with publisher(own_station.amqp_url) as jobs:
        assert (await jobs.locate(tone(1))).json["model_version"] == version
    (first,), (second,) = packed_weights(worker.pid).values()
    assert (first.path, first.anonymous, second.anonymous) == (second.path, 0, 0)
    assert min(first.rss, second.rss) > 150 * MIB
    worker.close()
    assert list(temporary.glob("heimdall-*")) == []


@pytest.mark.expects_log("model.files_changed")
async def test_job_is_answered_rightly_after_the_packed_weights_were_overwritten(own_station: Station, large: Path):
    """The worker ends without an answer. Its successor packs the weights again, and answers."""
    own_station.registry.register(large, alias="production")
    worker = own_station.worker(HEIMDALL_CACHE_ENABLED="false")
    async with publisher(own_station.amqp_url) as jobs:
        expected = (await jobs.locate(tone(1))).json["position"]
        ((mapping,),) = packed_weights(worker.pid).values()
        overwrite(Path(mapping.path))
        waiting = await jobs.publish(tone(1))
        await until(lambda: worker.returncode == 1)
        worker.start()
        assert (await jobs.reply(waiting)).json["position"] == expected


def overwrite(file: Path) -> None:
    """Fill a file with other plausible weights, in place."""
    with file.open("r+b") as content:
        content.write(b"\x3e" * file.stat().st_size)


async def test_version_beyond_the_limit_is_refused_with_the_setting(own_station: Station, tmp_path: Path):
    """Its size alone may show that, or only its validation. The worker serves on, and keeps none of its files."""
    own_station.worker(HEIMDALL_PROOF_MEMORY_BYTES=str(400 * MIB), HEIMDALL_STATE_DIR=str(tmp_path / "kept"))
    larger, smaller = (write_large(tmp_path / f"{layers}.onnx", layers) for layers in (26, 24))
    async with publisher(own_station.amqp_url) as jobs:
        for file, is_listed in ((larger, True), (smaller, False)):
            own_station.registry.register(file, alias="production")
            reply = await command(jobs, command="reload")
            assert "HEIMDALL_PROOF_MEMORY_BYTES" in reply["detail"]
            assert ("has 417 MiB, but its validation may use only 400 MiB" in reply["detail"]) == is_listed
            assert (await jobs.locate(tone(1))).json["model_version"] == "1"
    assert len(list(tmp_path.glob("kept/heimdall/*/"))) == 1
