"""Asking a worker for its sample rate before a recording is published."""

import asyncio
import json
from dataclasses import dataclass, field, replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest

from heimdall import BrokerUnreachable, LocalizationError, LocalizationTimeout, Problem, PublishRefused, ReadOptions
from heimdall.commands.common.messages import stderr
from heimdall.commands.publish_progress import Progress
from heimdall.files.sources import Source, open_sources
from heimdall.files.windows import Stretch, Windows
from heimdall.job_errors import NoCommonSignal
from heimdall.journal import Journal
from heimdall.publishing import TRIAL_SESSION, Confirmed, Publishing, RecordingOptions
from tests.unit.client.fakes import rate_mismatch

RATE = 1000.0


@dataclass
class Client:
    """Replies with a given error or not at all, and prepares jobs."""

    answers: list[Exception | None]
    requested: list[str] = field(default_factory=list)

    async def request(self, capture: Any, *, job_id: str, session_id: str, **_: Any) -> None:
        """Reply as configured."""
        self.requested.append(session_id if session_id == TRIAL_SESSION else job_id)
        error = self.answers.pop(0)
        if error is not None:
            raise error

    async def prepared(self, capture: Any, job_id: str, options: Any) -> Any:
        """Build a job."""
        return SimpleNamespace(job_id=job_id, rate=capture.sample_rate)


@dataclass
class Sender:
    """Confirms everything."""

    sent: list[Any] = field(default_factory=list)

    async def submit(self, job: Any, confirmed: Any) -> None:
        """Confirm the job."""
        self.sent.append(job)
        confirmed()


@dataclass
class Desk:
    """A publisher whose client gives the configured reply."""

    answers: list[Exception | None]
    options: dict[str, Any] = field(default_factory=dict)

    def __post_init__(self) -> None:
        """Connect the parts."""
        self.client, self.sender = Client(self.answers), Sender()
        how = RecordingOptions(windows=Windows(0.1), options=self.options, ask_s=1.0)  # type: ignore[arg-type]
        self.publishing = Publishing(self.client, self.sender, how, Journal(None), lambda _: None)  # type: ignore[arg-type]

    async def publish(self, source: Source) -> list[float]:
        """Publish a recording, and return the sample rates of the jobs that the sender got."""
        before = len(self.sender.sent)
        await self.publishing.publish(source)
        return [job.rate for job in self.sender.sent[before:]]


def recording(folder: Path, name: str) -> Source:
    """Build a recording of half a second, which has five windows."""
    np.save(folder / f"{name}.npy", np.ones((1, 500), np.complex64))
    (source,) = open_sources(folder / f"{name}.npy", ReadOptions(sample_rate=RATE))
    return source


def other_rate(rate: float) -> LocalizationError:
    """Build the error that names the model's other rate."""
    return LocalizationError(rate_mismatch("j", rate))


@pytest.mark.parametrize(
    "error", [PublishRefused("j", "the queue is full", retriable=True), BrokerUnreachable("no connection")]
)
async def test_a_broker_that_takes_no_question_is_left_to_the_sender(tmp_path: Path, error: Exception) -> None:
    """The sender retries; the question does not, and is repeated for the next recording."""
    desk = Desk([error, None])
    assert await desk.publish(recording(tmp_path, "one")) == [RATE] * 5
    assert await desk.publish(recording(tmp_path, "two")) == [RATE] * 4
    assert len(desk.client.requested) == 2


async def test_silence_is_no_word(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """There is a pause before the next question; a worker that runs by then is asked, and its rate is used."""
    desk = Desk([LocalizationTimeout("j", "no worker"), other_rate(500.0)])
    for name in ("one", "two"):
        assert await desk.publish(recording(tmp_path, name)) == [RATE] * 5
    assert len(desk.client.requested) == 1
    desk.publishing._next_query_at = 0.0
    for name in ("three", "four"):
        assert await desk.publish(recording(tmp_path, name)) == [500.0] * 5
    assert len(desk.client.requested) == 2


@pytest.mark.parametrize(("above", "trial"), [(100, True), (10_000, False)])
async def test_what_will_be_a_reference_is_not_asked_about_by_its_body(tmp_path: Path, above: int, trial: bool) -> None:  # noqa: FBT001
    """The same job id with the body instead of a claim would be a conflict."""
    desk = Desk([None], {"store": SimpleNamespace(above_bytes=above)})
    sent = await desk.publish(recording(tmp_path, "one"))
    assert (desk.client.requested == [TRIAL_SESSION]) == trial
    assert len(sent) == (5 if trial else 4)


def test_a_file_name_may_be_no_utf_8(capsys: pytest.CaptureFixture[str]) -> None:
    """Its confirmed windows are printed as JSON all the same."""
    progress = Progress(stderr(), Windows(), by_line=True)
    progress.confirmed(Confirmed("Gr\udcfcn", "Gr-n", "Gr-n-0", Stretch(0, 0, None)))
    assert json.loads(capsys.readouterr().out)["source"] == "Gr\\udcfcn"


async def test_publishing_carries_on_after_a_silent_first_window(tmp_path):
    """Silence says nothing about the other windows."""
    silence = Problem.model_validate(NoCommonSignal("only Torino hears a signal").problem("j"))
    assert await Desk([LocalizationError(silence)]).publish(recording(tmp_path, "one")) == [RATE] * 5


async def test_a_growing_recording_gives_each_window_once(tmp_path: Path) -> None:
    """Also if it comes again before the broker has confirmed anything."""
    desk = Desk([None])
    desk.sender.submit = lambda job, _: asyncio.sleep(0, desk.sender.sent.append(job))  # type: ignore[method-assign]
    first = replace(recording(tmp_path, "roof"), start_ns=10**18, growing=True)
    assert len(await desk.publish(first)) == 4
    assert len(await desk.publish(replace(first, start_ns=10**18 + 200_000_000))) == 2
    assert [job.job_id[-2:] for job in desk.sender.sent] == ["01", "02", "03", "04", "05", "06"]
