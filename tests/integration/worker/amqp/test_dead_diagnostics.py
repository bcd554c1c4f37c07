"""The diagnostic headers of a real worker's dead letters."""

import json
from types import SimpleNamespace

from heimdall_apps.cli.commands.dead.letter import Selection, read_letter, since
from tests.support.models import tone
from tests.support.station import Publisher, Station, publisher

POISON = tone(1, amplitude=1e5)


async def test_dead_letter_carries_diagnostic_headers(own_station: Station) -> None:
    """A dead letter names the input, the model, the other jobs of the batch and the library versions."""
    own_station.worker(HEIMDALL_EAGER="false", HEIMDALL_MAX_WAIT_MS="1000")  # All jobs share one batch.
    async with publisher(own_station.amqp_url) as jobs:
        sent = [await jobs.publish(tone(n), job_id=f"other-{n}") for n in range(6)]
        sent.append(await jobs.publish(POISON, job_id="poison"))
        await jobs.until(lambda: all(jobs.replies[c] for c in sent) and bool(jobs.dead))
    headers = jobs.dead[0].headers
    stored = json.loads(own_station.redis.get("heimdall:result:poison"))
    assert headers["heimdall-input-digest"] == stored["input_digest"]
    located = json.loads(own_station.redis.get("heimdall:result:other-0"))
    assert headers["heimdall-model-digest"] == located["model"]["digest"]
    assert headers["heimdall-model-alias"] == "production"
    assert set(headers["heimdall-batch-mates"]) <= {f"other-{n}" for n in range(6)}
    assert headers["heimdall-batch-size"] == len(headers["heimdall-batch-mates"]) + 1 > 1
    assert headers["heimdall-routing-key"] == "localize"
    assert "onnxruntime " in headers["heimdall-versions"]


async def test_missing_input_digest_of_a_dead_letter_is_recomputed(shared_station: Station, jobs: Publisher) -> None:
    """`heimdall dead` computes the same input digest as the worker, and can filter dead letters by age."""
    await jobs.publish(tone(1)[:-3], job_id="young", properties={"user_id": "guest"})
    await jobs.until(lambda: any(letter.headers["heimdall-job-id"] == "young" for letter in jobs.dead))
    young = next(letter for letter in jobs.dead if letter.headers["heimdall-job-id"] == "young")
    fields = {"body": young.body, "content_type": young.content_type}
    fields |= dict.fromkeys(("message_id", "content_encoding", "correlation_id", "user_id", "reply_to"))
    letter = read_letter(SimpleNamespace(headers=young.headers, **fields))
    bare = {name: value for name, value in young.headers.items() if name != "heimdall-input-digest"}
    assert read_letter(SimpleNamespace(headers=bare, **fields)).input_digest == letter.input_digest
    assert letter in Selection(since_ns=since("5m"))
    assert letter not in Selection(since_ns=since("2099-01-01T00:00:00Z"))
