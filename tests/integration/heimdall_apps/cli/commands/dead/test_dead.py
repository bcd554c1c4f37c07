"""`heimdall dead` with a real broker and Redis, without a worker."""

import asyncio
import gzip
import json
import os
import re
import sys
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit
from uuid import uuid4

import aio_pika
import pytest
import redis as redis_client
from aio_pika.abc import AbstractChannel, AbstractIncomingMessage
from blake3 import blake3
from typer.testing import CliRunner, Result

from heimdall.inference.parsing.digests import input_digest
from heimdall_apps.cli.commands.dead.actions import replay
from heimdall_apps.cli.commands.dead.cli import app
from heimdall_apps.cli.commands.dead.letter import Selection
from heimdall_apps.stack.broker import BrokerServer
from tests.support.children import (
    children_in_process,  # noqa: F401
    use_real_children,
)
from tests.support.models import metadata, tone
from tests.support.services import NOBODY
from tests.support.stack import EVERYTHING, management
from tests.support.waiting import until
from worker.amqp.topology import Topology

QUEUE = "heimdall.inference"
DEAD = "heimdall.dead"
BODY = tone(1)
SIGMF = json.dumps(metadata(1))


class World:
    """A virtual host with the topology, but no worker."""

    def __init__(self, amqp_url: str, redis_url: str, channel: AbstractChannel) -> None:
        self.amqp_url, self.redis_url, self.channel = amqp_url, redis_url, channel
        self.redis = redis_client.Redis.from_url(redis_url)

    async def run(self, *arguments: str, url: str | None = None, say: str | None = None) -> Result:
        """Run `heimdall dead` with these arguments, passing `say` as standard input."""
        options = [*arguments, "--url", url or self.amqp_url]
        options += ["--redis-url", self.redis_url] if arguments[0] == "replay" else []
        return await asyncio.to_thread(CliRunner().invoke, app, options, input=say)

    async def json(self, *arguments: str, code: int = 0, **options: Any) -> dict[str, Any]:
        """Run `heimdall dead` with `--json`, check its exit code and return the parsed output."""
        done = await self.run(*arguments, "--json", **options)
        assert done.exit_code == code, done.output
        return json.loads(done.stdout)

    async def die(
        self, job_id: str, *, body: bytes = BODY, encoding: str = "", publisher: str | None = None, **headers: Any
    ) -> None:
        """Publish a dead letter as a worker does."""
        stated = {"heimdall-job-id": job_id, "heimdall-code": "inference_failed", "heimdall-reason": "it failed"}
        stated |= {"sigmf": SIGMF, "deadline_ms": 1, "session_id": "s"} | headers
        stated |= {"heimdall-publisher": publisher} if publisher else {}
        message = aio_pika.Message(
            body,
            headers=stated,
            content_type="application/octet-stream",
            content_encoding=encoding or None,
            correlation_id="c1",
        )
        await self.channel.default_exchange.publish(message, DEAD)

    def store(self, job_id: str, *, body: bytes = BODY, publisher: str | None = None, **fields: Any) -> bytes:
        """Store a job's result or error in Redis, as a worker would."""
        digest = input_digest(publisher, "application/octet-stream", SIGMF, blake3(body).digest())
        stored = json.dumps({"job_id": job_id, "input_digest": digest} | fields).encode()
        self.redis.set(f"heimdall:result:{job_id}", stored, ex=1000)
        return stored

    def stored(self, job_id: str) -> bytes | None:
        """Read a job's result or error from Redis."""
        return self.redis.get(f"heimdall:result:{job_id}")

    async def take(self, queue: str = QUEUE) -> AbstractIncomingMessage:
        """Get the next message of a queue."""
        found = await (await self.channel.get_queue(queue)).get(timeout=10)
        await found.ack()
        return found

    async def count(self, queue: str = DEAD) -> int:
        """Return the number of ready messages in a queue."""
        return (await self.channel.declare_queue(queue, passive=True)).declaration_result.message_count or 0

    async def until_empty(self) -> None:
        """Wait until the dead-letter queue is empty. A quorum queue's count lags behind acknowledgements."""

        async def empty() -> bool:
            return not await self.count()

        await until(empty)

    async def listed(self) -> list[str]:
        """Return the job ids of the dead letters, oldest first."""
        return [letter["job_id"] for letter in (await self.json("list"))["letters"]]


@pytest.fixture
async def world(amqp_url: str, redis_url: str) -> AsyncIterator[World]:
    """Declare the topology as a worker does."""
    async with await aio_pika.connect(amqp_url) as connection:
        channel = await connection.channel()
        await Topology(QUEUE, "localize", 2**20, 2**28, declare=True).establish(connection.channel, 15)
        yield World(amqp_url, redis_url, channel)


async def test_replay_republishes_the_job_and_deletes_its_stored_error(world: World) -> None:
    """A replayed job keeps its body, id and properties, but loses its deadline and diagnostic headers."""
    await world.die("a", publisher="guest", confidence=0.5)
    world.store("a", publisher="guest", code="inference_failed")
    done = await world.json("replay", "a")
    assert done["counts"] == {"replayed": 1, "answered": 0, "kept": 0}
    job = await world.take()
    assert (job.message_id, job.user_id, job.correlation_id, job.reply_to) == ("a", "guest", "c1", None)
    assert (job.body, job.content_type, job.delivery_mode) == (BODY, "application/octet-stream", 2)
    assert {name: value for name, value in job.headers.items() if not name.startswith("x-")} == {
        "sigmf": SIGMF,
        "session_id": "s",
        "confidence": 0.5,
    }
    assert world.stored("a") is None
    await world.until_empty()


async def test_unencodable_dead_letter_does_not_block_other_replays(world: World) -> None:
    """A dead letter that cannot be re-encoded stays queued with an explanation, and can be dropped."""
    await world.die("before")
    await world.die("odd", publisher="é" * 200)  # Too long for the property `user_id`.
    await world.die("behind")
    done = await world.json("replay", "--all", code=1)
    assert {letter["job_id"]: letter["result"] for letter in done["letters"]} == {
        "before": "replayed",
        "odd": "kept",
        "behind": "replayed",
    }
    assert "cannot be encoded" in next(letter["why"] for letter in done["letters"] if letter["job_id"] == "odd")
    await world.json("drop", "odd", "--yes")
    assert await world.listed() == []


async def test_replay_never_deletes_a_stored_result(world: World) -> None:
    """Replaying a dead letter never deletes a result that Redis holds under the same job id.

    If the result is for the same input, the dead letter counts as already answered. If it is for different input, the
    dead letter stays queued until it is replayed with `--new-id`.
    """
    await world.die("same")
    await world.die("other")
    same, other = world.store("same", position={}), world.store("other", body=b"another", position={})
    done = await world.json("replay", "--all", code=1)
    assert {letter["job_id"]: letter["result"] for letter in done["letters"]} == {"same": "answered", "other": "kept"}
    assert "--new-id" in done["letters"][1]["why"]
    assert (world.stored("same"), world.stored("other")) == (same, other)
    assert await world.listed() == ["other"]
    ids = []
    for _ in range(2):
        done = await world.json("replay", "other", "--new-id")
        ids.append((await world.take()).message_id)
        assert done["letters"][0]["published_as"] == ids[-1]
        await world.die("other")
    assert ids[0] == ids[1]
    assert ids[0] != "other"
    assert world.stored("other") == other


async def test_replay_keeps_a_stored_error_that_belongs_to_different_input(world: World) -> None:
    """A replay does not delete a stored error that belongs to another job with the same id but a different body."""
    await world.die("a")
    stored = world.store("a", body=b"another", code="malformed_iq")
    assert (await world.json("replay", "--all", code=1))["counts"]["kept"] == 1
    assert world.stored("a") == stored
    assert await world.listed() == ["a"]


async def test_replay_into_a_full_queue_loses_no_dead_letters(world: World) -> None:
    """Dead letters that the job queue rejects stay in place, along with their stored errors."""
    sent = [f"j{n}" for n in range(200)]
    for job_id in sent:
        await world.die(job_id, body=bytes(20_000))
        world.store(job_id, body=bytes(20_000), code="too_large")
    done = await world.json("replay", "--all", code=1)
    kept = [letter["job_id"] for letter in done["letters"] if letter["result"] == "kept"]
    assert 0 < len(kept) < len(sent)
    assert await world.listed() == kept
    assert await world.count(QUEUE) == len(sent) - len(kept)
    assert [job_id for job_id in sent if world.stored(job_id)] == kept
    assert 0 < world.redis.ttl(f"heimdall:result:{kept[0]}") <= 1000


@pytest.mark.parametrize(("tags", "code"), [("", 3), ("impersonator", 0)])
async def test_replaying_another_users_job_needs_the_impersonator_tag(
    tags: str, code: int, world: World, broker: BrokerServer
) -> None:
    """A user with the `impersonator` tag can replay a job under the name of its original publisher.

    Other users get an error that says what to do.
    """
    vhost = urlsplit(world.amqp_url).path
    user = f"op-{uuid4().hex[:8]}"
    management(broker, "PUT", f"/users/{user}", {"password": "secret", "tags": tags})
    management(broker, "PUT", f"/permissions{vhost}/{user}", EVERYTHING)
    where = urlsplit(world.amqp_url)
    url = where._replace(netloc=f"{user}:secret@{where.netloc.rsplit('@')[1]}").geturl()
    try:
        await world.die("a", publisher="guest")
        stored = world.store("a", publisher="guest", code="internal")
        done = await world.run("replay", "a", url=url)
        assert done.exit_code == code, done.output
        if code == 0:
            assert (await world.take()).user_id == "guest"
            return
        assert "impersonator" in done.stderr
        assert "secret" not in done.stderr
        assert world.stored("a") == stored
        assert await world.listed() == ["a"]
        await world.json("replay", "a", "--new-id", url=url)
        assert (await world.take()).user_id == user
    finally:
        management(broker, "DELETE", f"/users/{user}")


async def test_job_dead_lettered_by_the_broker_is_listed_and_replayed(world: World) -> None:
    """An expired message is listed with the broker's reason, and keeps its `reply_to` when replayed."""
    message = aio_pika.Message(
        BODY, message_id="late", content_type="application/octet-stream", headers={"sigmf": SIGMF}, expiration=0.001
    )
    message.reply_to = "amq.gen-somebody"
    await (await world.channel.get_exchange("heimdall.iq")).publish(message, "localize")
    await until(world.count)
    (letter,) = (await world.json("list"))["letters"]
    assert (letter["code"], letter["job_id"], letter["routing_key"]) == ("broker:expired", "late", "localize")
    assert letter["failed_at"] is not None
    assert (await world.json("list", "--code", "broker:expired", "--since", "5m"))["counts"] == {"broker:expired": 1}
    await world.json("replay", "late")
    job = await world.take()
    assert (job.message_id, job.reply_to, job.expiration) == ("late", "amq.gen-somebody", None)


async def test_compressed_job_is_shown_decompressed_and_replayed_unchanged(world: World, tmp_path: Path) -> None:
    """`show` decompresses the body. `replay` sends the original bytes and deletes the stored error."""
    packed = gzip.compress(BODY)
    message = aio_pika.Message(
        packed,
        message_id="packed",
        content_type="application/octet-stream",
        content_encoding="gzip",
        headers={"sigmf": SIGMF, "heimdall-code": "inference_failed", "heimdall-job-id": "packed"},
    )
    await world.channel.default_exchange.publish(message, DEAD)
    await world.run("show", "packed", "--body", str(tmp_path / "body"))
    assert (tmp_path / "body").read_bytes() == BODY
    world.store("packed", code="inference_failed")
    assert (await world.json("replay", "packed"))["counts"]["replayed"] == 1
    job = await world.take()
    assert (job.body, job.content_encoding) == (packed, "gzip")
    assert world.stored("packed") is None


async def test_list_and_drop_commands_preserve_the_order_of_dead_letters(world: World) -> None:
    """Dead letters stay in order after repeated listings and after some of them are dropped."""
    ids = [f"j{n}" for n in range(150)]
    for n, job_id in enumerate(ids):
        await world.die(job_id, **{"heimdall-code": ("internal", "malformed_iq")[n % 2]})
    for _ in range(3):
        assert await world.listed() == ids
    shown = await world.run("list", "--limit", "10")
    assert "140 more match" in shown.stdout
    assert await world.listed() == ids
    refused = await world.run("drop", "--code", "internal", say="n\n")
    assert refused.exit_code == 1
    assert await world.listed() == ids
    assert "75 dropped" in (await world.run("drop", "--code", "internal", say="y\n")).stdout
    assert await world.listed() == ids[1::2]
    assert len((await world.json("drop", "--all", "--yes"))["dropped"]) == 75
    await world.until_empty()


async def test_concurrent_replays_publish_each_job_once(world: World) -> None:
    """Two simultaneous replays split the dead letters between them without duplicates."""
    for n in range(100):
        await world.die(f"j{n}")
    manner = {"new_id": False, "routing_key": None}
    both = await asyncio.gather(
        *(replay(world.amqp_url, world.redis_url, Selection(), 1000, **manner) for _ in range(2))
    )
    assert sorted(done.job_id for replayed in both for done in replayed) == sorted(f"j{n}" for n in range(100))
    assert await world.count(QUEUE) == 100
    await world.until_empty()


async def test_show_command_prints_the_diagnostics_and_saves_the_body(world: World, tmp_path: Path) -> None:
    """All fields are shown, and the body is saved to a file."""
    await world.die("a", **{"heimdall-model-digest": "sha256:00", "heimdall-batch-mates": ["b", "c"]})
    text = (await world.run("show", "a", "--body", str(tmp_path / "body"))).stdout
    assert all(part in text for part in ("inference_failed", "it failed", "sha256:00", "b, c", "core:sample_rate"))
    assert (tmp_path / "body").read_bytes() == BODY
    assert (await world.run("show", "b")).exit_code == 1
    assert await world.listed() == ["a"]


async def test_dead_letters_from_a_newer_worker_can_be_listed_and_dropped(world: World) -> None:
    """Unknown error codes can be shown and selected, and a newer diagnostics format causes a warning."""
    await world.die("old")
    await world.die(
        "new", **{"heimdall-code": "novel", "heimdall-problem-reason": "why", "heimdall-diagnostics-version": 2}
    )
    letters = (await world.json("list"))["letters"]
    assert [(letter["diagnostics_version"], letter["problem_reason"]) for letter in letters] == [(1, None), (2, "why")]
    listed = await world.run("list", "--code", "novel")
    assert "novel (why)" in listed.stdout
    assert "diagnostics of version 2" in listed.stderr
    assert "diagnostics of version 2" in (await world.run("show", "new")).stderr
    assert (await world.run("show", "old")).stderr == ""
    assert (await world.run("drop", "--code", "novel", "--code", "misspelt", "--yes")).exit_code == 2
    await world.json("drop", "--code", "novel", "--yes")
    assert await world.listed() == ["old"]


async def test_letters_can_be_selected_by_reason(world: World) -> None:
    """Jobs beyond a quota share their code with oversized ones, which stay."""
    await world.die("oversized", **{"heimdall-code": "too_large"})
    for job_id, reason in (("quota", "quota_exceeded"), ("newer", "novel")):
        await world.die(job_id, **{"heimdall-code": "too_large", "heimdall-problem-reason": reason})
    assert [each["job_id"] for each in (await world.json("list", "--reason", "quota_exceeded"))["letters"]] == ["quota"]
    await world.json("replay", "--reason", "quota_exceeded")
    await world.json("drop", "--reason", "novel", "--yes")
    assert await world.listed() == ["oversized"]


WRONG = [
    (["replay", "--code", "quota_exceeded"], "--reason"),
    (["replay", "--reason", "quota"], "quota_exceeded"),
    (["replay"], "--all"),
    (["drop"], "--all"),
    (["drop", "a", "--all"], "or give --all by itself"),
    (["list", "--since", "yesterday"], "neither an age"),
    (["list", "--url", "amqp://127.0.0.1:PORT/"], "its port must be a number"),
    (["replay", "a", "--redis-url", "redis://127.0.0.1:PORT/0"], "its port must be a number"),
    (["replay", "a", "--redis-url", "redis://127.0.0.1/0?foo=bar"], "invalid query parameter"),
]


@pytest.mark.parametrize(("arguments", "message"), WRONG, ids=[" ".join(line) for line, _ in WRONG])
def test_invalid_arguments_exit_with_code_2(arguments: list[str], message: str) -> None:
    """Invalid arguments are rejected before any connection is made."""
    done = CliRunner().invoke(app, arguments, env={"COLUMNS": "200", "HEIMDALL_AMQP_URL": f"amqp://{NOBODY}/"})
    assert done.exit_code == 2
    assert message in done.stderr


async def test_unreachable_server_or_missing_queue_exits_with_code_3(amqp_url: str, world: World) -> None:
    """If the broker, the queue or Redis is unavailable, the command fails and removes no dead letter."""
    assert (await world.run("list", url=f"amqp://guest:secret@{NOBODY}/")).exit_code == 3
    await world.die("a")
    away = ["replay", "a", "--url", amqp_url, "--redis-url", f"redis://{NOBODY}/0"]
    done = await asyncio.to_thread(CliRunner().invoke, app, away)
    assert done.exit_code == 3
    assert "Redis" in done.stderr
    assert await world.listed() == ["a"]
    await (await world.channel.get_queue(DEAD)).delete(if_unused=False, if_empty=False)
    done = await world.run("list")
    assert done.exit_code == 3
    assert "start a worker" in done.stderr


DEADLY = """
import os, signal, sys
if "heimdall_apps.cli.commands.dead.rerun" in sys.orig_argv:
    from heimdall.inference.model.session import OnnxSession
    def run(self, outputs, feed):
        if feed["mel"].mean() > 20: os.kill(os.getpid(), signal.SIGSEGV)
        return before(self, outputs, feed)
    before, OnnxSession.run = OnnxSession.run, run
"""


async def test_explain_command_reports_the_step_in_which_a_job_crashes(
    world: World, registry_file: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If a job crashes the child process that reruns it, `dead explain` reports the step that crashed.

    The dead letter stays in its queue.
    """
    use_real_children(monkeypatch)
    (tmp_path / "sitecustomize.py").write_text(DEADLY)
    monkeypatch.setenv("PYTHONPATH", os.pathsep.join([str(tmp_path), *sys.path]))
    crash = {"heimdall-code": "crashes_worker", "heimdall-model-version": "1"}
    await world.die("a", body=tone(1, amplitude=1e3), **crash)
    done = await world.json("explain", "a", "--tracking-uri", f"sqlite:///{registry_file}")
    assert "crashes the process that runs it (SIGSEGV)" in done["died"]
    assert done["steps"][-1] == {"step": "inference"}
    assert done["reproduced"]
    assert await world.listed() == ["a"]


@pytest.mark.parametrize(
    ("letter", "last_step", "verdict"),
    [
        ({}, "fix", "not reproduced: when run again by itself, the job is located by version 1. You can replay it"),
        ({"heimdall-model-version": "1", "heimdall-model-digest": "sha256:1"}, "fix", "is located by version 1"),
        ({"body": tone(1, n=300)}, "admission", "fails in the step `admission` with too_few_samples"),
        ({"body": gzip.compress(tone(1)), "encoding": "gzip"}, "fix", "is located by version 1"),
        ({"body": BODY[:-1]}, "metadata", "fails in the step `metadata`"),
        ({"sigmf": "{"}, "metadata", "fails in the step `metadata`"),
        ({"confidence": "much"}, "envelope", "fails in the step `envelope` with malformed_envelope"),
    ],
)
async def test_explain_command_reruns_a_job_step_by_step(
    letter: dict[str, Any], last_step: str, verdict: str, world: World, registry_file: Path
) -> None:
    """`explain` reports each step up to the first failure, and keeps the dead letter."""
    await world.die("a", **letter)
    registry = ("--tracking-uri", f"sqlite:///{registry_file}")
    done = await world.json("explain", "a", *registry)
    assert done["steps"][-1]["step"] == last_step
    assert verdict in done["verdict"]
    assert await world.listed() == ["a"]


async def test_exit_code_of_explain_command_shows_why_the_model_is_unavailable(
    world: World, registry_file: Path, tmp_path: Path
) -> None:
    """`explain` exits with 1 for an unknown model version and 3 for an unreachable registry.

    It exits with 0 if the failure is reproduced before the model is needed.
    """
    await world.die("a", **{"heimdall-model-version": "7"})
    await world.die("b", **{"heimdall-model-version": "7", "heimdall-code": "malformed_metadata"}, sigmf="{")
    here, nowhere = (f"--tracking-uri=sqlite:///{file}" for file in (registry_file, tmp_path / "nowhere.db"))
    reported = await world.run("explain", "a", here)
    assert re.search("fail +model +no model is available to run the job: the registry refuses", reported.stdout)
    assert "undecided" in reported.stdout
    assert reported.exit_code == 1
    assert (await world.run("explain", "a", nowhere)).exit_code == 3
    assert (await world.run("explain", "a", here, "--version", "latest")).exit_code == 2
    needless = await world.run("explain", "b", nowhere)
    assert ("reproduced: fails in the step `metadata`" in needless.stdout, needless.exit_code) == (True, 0)
