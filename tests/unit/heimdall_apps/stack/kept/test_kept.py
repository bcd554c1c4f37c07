"""Tests that the data of `heimdall up` survives server upgrades, changed installations and power cuts."""

import asyncio
import os
import shutil
from contextlib import contextmanager

import aio_pika
import pytest
import redis as redis_client

from heimdall_apps.stack import broker, conda, rabbit_node, store
from heimdall_apps.stack.broker import rabbitmq
from heimdall_apps.stack.errors import ForeignFolder, LocalStackError, StartFailed
from heimdall_apps.stack.kept.folder import open_folder
from heimdall_apps.stack.kept.ownership import refuse_foreign
from heimdall_apps.stack.kept.power_cut import remove_empty_logs
from heimdall_apps.stack.kept.queues import with_queues
from heimdall_apps.stack.server import Home
from heimdall_apps.stack.source import Source
from heimdall_apps.stack.store import redis
from tests.support.waiting import wait_until

HASH = "0123456789ab"
needs_rabbitmq = pytest.mark.skipif(rabbit_node.scripts() is None, reason="RabbitMQ is not installed")
needs_redis = pytest.mark.skipif(shutil.which(store.program()) is None, reason="Redis is not installed")


def test_a_new_folder_gets_a_password_of_its_own(tmp_path):
    """Each new data folder gets its own password.

    The password is reused on later starts, and only the owner can read it.
    """
    first, second = open_folder(tmp_path / "first"), open_folder(tmp_path / "second")
    assert (len(first.password), len(first.token), first.began_without_password) == (32, 48, False)
    assert first == open_folder(tmp_path / "first") != second
    assert (tmp_path / "first/format.json").stat().st_mode & 0o077 == 0


@pytest.mark.parametrize(
    ("marker", "message"), [('{"format_version": 4}', "format version 4, from a later release"), ("\0\0", "is damaged")]
)
def test_folder_with_an_unknown_or_corrupt_format_is_not_modified(tmp_path, marker, message):
    """A data folder of unknown format is left unchanged, since a new password would make its data inaccessible."""
    (tmp_path / "format.json").write_text(marker)
    with pytest.raises(LocalStackError, match=message):
        open_folder(tmp_path)
    assert (tmp_path / "format.json").read_text() == marker


def first_format(directory, version, name=HASH):
    """Create a RabbitMQ data folder in the layout of release 0.3.0, and return its path."""
    (directory / name / "data").mkdir(parents=True)
    (directory / name / "data/letter").write_text(name)
    (directory / name / "rabbitmq.log").write_text(f"[info] <0.216.0>  Starting RabbitMQ {version} on Erlang 27\n")
    return directory / name


def started(directory, version, *, opens=True):
    """Start a fake RabbitMQ node, and return the dead letter that it finds and the messages to the user."""

    @contextmanager
    def node_in(folder):
        (folder / "rabbitmq.log").write_text("")
        (letter := folder / "data/letter").parent.mkdir(exist_ok=True)
        if letter.exists() and not opens:
            letter.write_text("half upgraded")
            raise StartFailed("RabbitMQ ended with code 1\nsixty lines of Erlang")
        yield [letter.read_text() if letter.exists() else None]

    told = []
    with with_queues(Home(directory, tell=told.append), version, node_in) as node:
        return node[0], " ".join(told)


@pytest.mark.parametrize(("version", "told"), [("4.2.5", ""), ("4.2.9", ""), ("4.3.0", "has taken over the queues")])
def test_same_or_newer_rabbitmq_reuses_the_existing_queues(tmp_path, version, told):
    """The same or a newer RabbitMQ version reuses the existing queues.

    The user is told about an upgrade only on the first start.
    """
    first_format(tmp_path, "4.2.5")
    letter, said = started(tmp_path, version)
    assert (letter, bool(said), told in said) == (HASH, bool(told), True)
    assert started(tmp_path, version) == (HASH, "")


@pytest.mark.parametrize("version", ["3.10.8", "5.0.0"])
def test_incompatible_rabbitmq_version_leaves_the_queues_recoverable(tmp_path, version):
    """An older RabbitMQ never opens the data, and a failed upgrade by a newer one is reverted."""
    folder = first_format(tmp_path, "4.2.5")
    for _ in range(2):
        letter, said = started(tmp_path, version, opens=False)
        assert letter is None
        assert f"{folder} may hold" in said
        assert "the --servers value that provides RabbitMQ 4.2.5" in said
    assert started(tmp_path, "4.2.5")[0] == HASH


def test_queues_orphaned_by_an_earlier_release_can_be_recovered(tmp_path):
    """If two data folders exist for one RabbitMQ version, the message says how to use the older folder."""
    vanished, last = first_format(tmp_path, "4.2.5"), first_format(tmp_path, "4.2.5", "ffffffffffff")
    os.utime(vanished / "rabbitmq.log", (0, 0))
    letter, said = started(tmp_path, "4.2.5")
    assert (letter, f"rename the folder {last}" in said) == (last.name, True)
    last.rename(last.with_suffix(".aside"))
    assert started(tmp_path, "4.2.5") == (HASH, "")


def test_upgrade_interrupted_by_a_power_cut_is_reverted(tmp_path):
    """The pre-upgrade backup is restored before any RabbitMQ version opens the data."""
    folder = first_format(tmp_path, "4.2.5")
    shutil.copytree(folder / "data", folder / "data.before-upgrade")
    (folder / "data/letter").write_text("half upgraded")
    assert started(tmp_path, "4.2.5") == (HASH, "")


def test_moved_data_folder_is_reported_with_its_original_path(tmp_path):
    """A data folder that has been moved is reported, along with its original path.

    RabbitMQ would start from such a folder, but would disconnect every client that used its queues.
    """
    folder, first = first_format(tmp_path / "now", "4.2.5"), tmp_path / "first"
    config = folder / "data/heimdall@localhost/quorum/heimdall@localhost/2F_DEAD/config"
    config.parent.mkdir(parents=True)
    config.write_text(f'#{{data_dir =>\n    "{first}/data/heimdall@localhost/quorum/heimdall@localhost",')
    with pytest.raises(StartFailed, match=f"at their original path, {first}. Make that path a symbolic link"):
        started(folder.parent, "4.2.5")
    first.symlink_to(folder)
    assert started(folder.parent, "4.2.5") == (HASH, "")


def test_corrupt_queue_data_gives_a_short_error_with_a_remedy(tmp_path):
    """The error omits the Erlang log and says to move the folder aside, after which the broker starts."""
    folder = first_format(tmp_path, "4.2.5")
    with pytest.raises(
        StartFailed, match=f"rename the folder {folder}, and start again. That loses waiting jobs and dead letters"
    ) as raised:
        started(tmp_path, "4.2.5", opens=False)
    assert "Erlang" not in str(raised.value)
    folder.rename(folder.with_suffix(".damaged"))
    assert started(tmp_path, "4.2.5", opens=False) == (None, "")


@needs_rabbitmq
def test_previously_downloaded_rabbitmq_is_still_used_after_a_system_rabbitmq_is_installed(tmp_path, monkeypatch):
    """The conda-forge build is still chosen, even if the data folder does not record where it came from."""
    first_format(tmp_path, "4.2.5")
    monkeypatch.setattr(rabbit_node.Programs, "version", "3.10.8")
    monkeypatch.setattr(conda, "programs", lambda _: pytest.fail("conda-forge was chosen"))
    for variable in (broker.URL_VARIABLE, "HEIMDALL_TEST_SERVERS"):
        monkeypatch.delenv(variable, raising=False)
    with pytest.raises(pytest.fail.Exception, match="conda-forge"), rabbitmq(home=Home(tmp_path)):
        pass


async def letter_in(url, *, put=None):
    """Return the first message of a quorum queue without removing it, after publishing `put` if given."""
    async with await aio_pika.connect(url) as connection:
        channel = await connection.channel()
        queue = await channel.declare_queue("dead", durable=True, arguments={"x-queue-type": "quorum"})
        if put:
            await channel.default_exchange.publish(aio_pika.Message(put), "dead")
        return (await queue.get(timeout=120)).body


@needs_rabbitmq
@pytest.mark.slow
def test_real_broker_keeps_its_messages_and_reports_disk_alarms(tmp_path, monkeypatch):
    """A message survives a restart with the 0.3.0 folder layout and a different installation path."""
    home = Home(tmp_path / "rabbitmq")
    with rabbitmq(home=home, source=Source.INSTALLED) as server:
        asyncio.run(letter_in(server.url, put=b"letter"))
    next(home.directory.glob("*/version")).unlink()
    (tmp_path / "moved").symlink_to(rabbit_node.scripts())
    monkeypatch.setattr(rabbit_node, "scripts", lambda: tmp_path / "moved")
    with rabbitmq(home=home, source=Source.INSTALLED) as server:
        assert asyncio.run(letter_in(server.url)) == b"letter"
        assert not list(home.directory.glob("*/before-*"))
        changes = []

        def was_reported(change):
            changes.extend(server.alarm_changes())
            return change in changes

        for limit, change in (("1000000GB", ("disk", True)), ("1MB", ("disk", False))):
            server.ctl("set_disk_free_limit", limit)
            wait_until(lambda change=change: was_reported(change), "the alarm")


@pytest.mark.parametrize(
    ("content", "stays"),
    [(b"", False), (b"RAW", False), (bytes(3 << 20), False), (b"RAWA\1", True), (bytes(3 << 20) + b"a job", True)],
    ids=["empty", "half a header", "zeros", "a header", "data after zeros"],
)
def test_only_empty_write_ahead_logs_are_removed(tmp_path, content, stays):
    """A log with a valid header or any data is kept, as are empty files of other types."""
    log = tmp_path / "heimdall@localhost/quorum/heimdall@localhost/00000002.wal"
    log.parent.mkdir(parents=True)
    log.write_bytes(content)
    log.with_suffix(".dets").touch()
    remove_empty_logs(tmp_path)
    assert {path.suffix: path.read_bytes() for path in log.parent.iterdir()} == {".dets": b""} | (
        {".wal": content} if stays else {}
    )


@needs_rabbitmq
@pytest.mark.slow
def test_a_real_broker_starts_with_its_queues_after_a_power_cut(tmp_path):
    """A real RabbitMQ starts and keeps its queues after a power cut.

    The simulated power cut leaves newly created, empty write-ahead logs for queues and metadata.
    """
    home = Home(tmp_path)
    with rabbitmq(home=home, source=Source.INSTALLED) as server:
        asyncio.run(letter_in(server.url, put=b"letter"))
    for system, content in {"quorum": b"", "coordination": bytes(4096)}.items():
        last = max(tmp_path.glob(f"*/data/*/{system}/*/*.wal"))
        last.with_stem(f"{int(last.stem) + 1:0{len(last.stem)}}").write_bytes(content)
    with rabbitmq(home=home, source=Source.INSTALLED) as server:
        assert asyncio.run(letter_in(server.url)) == b"letter"


@needs_redis
def test_redis_recovers_from_a_power_cut_and_reports_other_corruption(tmp_path):
    """Trailing zeros in the append-only file lose no data, even if the last value itself ends in zeros."""
    with redis(home=Home(tmp_path), source=Source.INSTALLED, password="1a2b") as server:
        redis_client.Redis.from_url(server.url).set("result", b"a\0\0")
        assert not store.answers(server.url.replace("default:1a2b@", ""))
    file = max(tmp_path.rglob("*.aof"), key=lambda path: path.stat().st_size)
    whole = file.read_bytes()
    file.write_bytes(whole + bytes(3 << 20))
    with redis(home=Home(tmp_path), source=Source.INSTALLED) as server:
        assert redis_client.Redis.from_url(server.url).get("result") == b"a\0\0"
    file.write_bytes(bytes(9) + whole)
    with (
        pytest.raises(
            StartFailed, match=f"rename the folder {tmp_path}, and start again. That loses the stored results"
        ),
        redis(home=Home(tmp_path), source=Source.INSTALLED),
    ):
        pass


@pytest.mark.parametrize("name", ["notes.txt", "lock", "data/night.iq", "temporary/night.iq", "data/redis/dump.rdb"])
def test_folder_with_other_content_is_refused(tmp_path, name):
    """`heimdall up` would delete or replace such files. A folder of its own may hold others too."""
    refuse_foreign(tmp_path)
    (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
    (tmp_path / name).write_text("mine")
    with pytest.raises(ForeignFolder, match="has other content"):
        refuse_foreign(tmp_path)
    open_folder(tmp_path / "data")
    refuse_foreign(tmp_path)


@needs_rabbitmq
@pytest.mark.slow
def test_queues_without_a_password_get_one(tmp_path):
    """RabbitMQ keeps the password that its data was created with, so it must be changed."""
    with rabbitmq(home=Home(tmp_path), source=Source.INSTALLED):
        pass
    with rabbitmq(home=Home(tmp_path), source=Source.INSTALLED, password="secret") as broker:
        broker.set_password("secret")
        broker.ctl("authenticate_user", "guest", "secret")
        with pytest.raises(LocalStackError):
            broker.ctl("authenticate_user", "guest", "guest")
