"""Generate the golden replies and events for a variety of jobs, using a frozen clock.

Regenerate them only after an intentional change to the wire format:

    python -m tests.golden.answers
"""

import re
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final
from unittest.mock import patch

import numpy as np

from heimdall.errors.jobs import Expired
from tests.support.graphs import Shape, load, tone
from tests.support.incoming_messages import Message, sigmf_message
from tests.support.runs import admitted, answers_to
from worker.batch.answers import error_answer
from worker.batch.messages import event_bodies
from worker.rollout.versions import ModelVersion

RECORDED: Final = Path(__file__).with_name("answers.jsonl")
_NOW_NS: Final = 1_767_225_604_123_456_789
_DIGEST: Final = re.compile(rb"sha256:[0-9a-f]{64}")
"""Pattern for the model file's digest, which is masked because it depends on the library version."""
_TWO: Final = [{"sample_start": 0, "sample_count": 200}, {"sample_start": 200, "sample_count": 200}]
_CHECKS: Final = [
    {"flag": "inconsistent", "output": "confidence", "below": 0.9},
    {"flag": "poor_geometry", "value": "dop", "above": 0.01},
]


def answers() -> Iterator[bytes]:
    """Yield each job's serialised outcome, followed by its events."""
    with tempfile.TemporaryDirectory() as folder:
        for number, (contract, messages) in enumerate(_cases()):
            directory = Path(folder) / str(number)
            directory.mkdir()
            version = load(directory, **contract)
            for body in _answers(version, messages):
                yield _DIGEST.sub(b"sha256:0", body)


def _answers(version: ModelVersion, messages: list[Message]) -> list[bytes]:
    with (
        patch("time.time_ns", lambda: _NOW_NS),
        patch("time.monotonic", lambda: 1000.0),
        patch("time.perf_counter", lambda: 1000.0),
    ):
        jobs = admitted(version, *messages)
        last = jobs[-1]
        if last.delivery.job_id == "late":
            late = Expired("the deadline passed 5 ms before the job was computed")
            jobs[-1] = error_answer(last.delivery, last.identity, late)
        outcomes = answers_to(jobs)
        return [body for outcome in outcomes for body in (outcome.body, *(event for _, event in event_bodies(outcome)))]


def _cases() -> Iterator[tuple[dict[str, Any], list[Message]]]:
    """Yield test cases as (model options, job messages of one batch)."""
    yield {}, [*_ordinary(), *_refused()]
    yield {"shape": Shape(position=(10.0, 180.0))}, [_asking(0.5, 0.95)]
    yield {"shape": Shape(position=(89.99, 30.0))}, [_asking(0.95)]
    yield {"shape": Shape(uncertainty=(1e-8, 3e-8))}, [_asking(0.68)]
    yield (
        {"shape": Shape(confidence=0.75), "confidence": {"output": "confidence"}, "checks": _CHECKS},
        [sigmf_message(3)],
    )


def _asking(*confidences: float) -> Message:
    return sigmf_message(2, headers={"confidence": list(confidences)})


def _ordinary() -> Iterator[Message]:
    yield sigmf_message(3, message_id="plain")
    yield sigmf_message(3, message_id="named", headers={"session_id": 's "é" %b'}, user_id="alice")
    yield sigmf_message(1, message_id="several", headers={"confidence": [0.5, 0.995, 0.9]})
    yield sigmf_message(1, message_id="clipped", body=np.ones(256, "<c8").tobytes())
    yield sigmf_message(5, message_id="five", seed=3)
    yield Message(
        message_id="json",
        content_type="application/json",
        body=b'{"iq_data": [' + b",".join([b"[0.1, 0.2]", b"[-0.3, 0.01]"] * 128) + b"]}",
    )
    yield sigmf_message(2, message_id="batch", body=tone(n=400, channels=2), info={"heimdall:samples": _TWO})
    half = np.frombuffer(tone(n=400), "<c8").copy()
    half[300] = np.nan
    yield sigmf_message(message_id="half", body=half.tobytes(), info={"heimdall:samples": _TWO}, user_id="bob")


def _refused() -> Iterator[Message]:
    yield Message(message_id="no-metadata", headers={"session_id": "s"})
    yield Message(message_id="a b")
    yield sigmf_message(message_id="not-finite", body=np.full(256, np.nan, "<c8").tobytes())
    yield sigmf_message(message_id="late")


if __name__ == "__main__":
    RECORDED.write_bytes(b"\n".join(answers()) + b"\n")
