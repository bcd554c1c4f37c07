"""Tests for publishing recordings, including the probe job that finds out the model's sample rate."""

import asyncio
import json
from dataclasses import dataclass, field, replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest

from heimdall import BrokerUnreachable, LocalizationError, LocalizationTimeout, Problem, PublishRefused, ReadOptions
from heimdall.errors.jobs import NoCommonSignal
from heimdall.inputs.files.formats import Source, open_sources
from heimdall.inputs.files.windows import Stretch, Windows
from heimdall.inputs.job.omissions import InputReport
from heimdall.inputs.watching.journal import Journal
from heimdall_apps.cli.commands.publish.progress import Progress
from heimdall_apps.cli.commands.publish.windows import TRIAL_SESSION, Confirmed, Publishing, RecordingOptions
from heimdall_apps.cli.console.messages import stderr
from tests.support.fake_worker import rate_mismatch

RATE = 1000.0


@dataclass
class Client:
    """A fake client whose requests succeed or fail as listed in `answers`."""

    answers: list[Exception | None]
    requested: list[str] = field(default_factory=list)

    async def request(self, capture: Any, *, job_id: str, session_id: str, **_: Any) -> None:
        """Record the request and raise the next configured error, if any."""
        self.requested.append(session_id if session_id == TRIAL_SESSION else job_id)
        error = self.answers.pop(0)
        if error is not None:
            raise error

    async def prepared(self, capture: Any, job_id: str, options: Any) -> Any:
        """Build a job."""
        return SimpleNamespace(job_id=job_id, rate=capture.sample_rate)


@dataclass
class Sender:
    """A fake sender that confirms every job immediately."""

    sent: list[Any] = field(default_factory=list)

    async def submit(self, job: Any, confirmed: Any) -> None:
        """Confirm the job."""
        self.sent.append(job)
        confirmed()


@dataclass
class Desk:
    """A publisher connected to a fake client and a fake sender."""

    answers: list[Exception | None]
    options: dict[str, Any] = field(default_factory=dict)

    def __post_init__(self) -> None:
        """Create the fakes and the publisher."""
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
    """Build the error that a worker returns when its model expects the sample rate `rate`."""
    return LocalizationError(rate_mismatch("j", rate))


@pytest.mark.parametrize(
    "error", [PublishRefused("j", "the queue is full", retriable=True), BrokerUnreachable("no connection")]
)
async def test_recording_is_still_published_if_the_sample_rate_probe_cannot_be_sent(
    tmp_path: Path, error: Exception
) -> None:
    """A recording is still published if the job that asks for the model's sample rate cannot be sent.

    That probe job is not tried again until the next recording. The sender retries the ordinary jobs itself.
    """
    desk = Desk([error, None])
    assert await desk.publish(recording(tmp_path, "one")) == [RATE] * 5
    assert await desk.publish(recording(tmp_path, "two")) == [RATE] * 4
    assert len(desk.client.requested) == 2


async def test_unanswered_sample_rate_probe_is_repeated_after_a_pause(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After a probe times out, the publisher pauses, probes again, and then uses the rate that a worker reports."""
    desk = Desk([LocalizationTimeout("j", "no worker"), other_rate(500.0)])
    for name in ("one", "two"):
        assert await desk.publish(recording(tmp_path, name)) == [RATE] * 5
    assert len(desk.client.requested) == 1
    desk.publishing._next_query_at = 0.0
    for name in ("three", "four"):
        assert await desk.publish(recording(tmp_path, name)) == [500.0] * 5
    assert len(desk.client.requested) == 2


@pytest.mark.parametrize(("above", "trial"), [(100, True), (10_000, False)])
async def test_sample_rate_probe_is_a_separate_job_if_windows_are_sent_by_claim_check(
    tmp_path: Path, above: int, *, trial: bool
) -> None:
    """If windows are sent by claim check, the model's sample rate is probed with a separate job.

    Sending the same job id once with an inline body and once by claim check would cause a conflict.
    """
    desk = Desk([None], {"store": SimpleNamespace(above_bytes=above)})
    sent = await desk.publish(recording(tmp_path, "one"))
    assert (desk.client.requested == [TRIAL_SESSION]) == trial
    assert len(sent) == (5 if trial else 4)


def test_non_utf8_file_name_is_supported(capsys: pytest.CaptureFixture[str]) -> None:
    """Progress is printed as valid JSON even if the file name is not valid UTF-8."""
    progress = Progress(stderr(), Windows(), InputReport(), by_line=True)
    progress.confirmed(Confirmed("Gr\udcfcn", "Gr-n", "Gr-n-0", Stretch(0, 0, None)))
    assert json.loads(capsys.readouterr().out)["source"] == "Gr\\udcfcn"


async def test_publishing_carries_on_after_a_silent_first_window(tmp_path):
    """A first window without a signal does not stop the remaining windows from being published."""
    silence = Problem.model_validate(NoCommonSignal("only Torino hears a signal").problem("j"))
    assert await Desk([LocalizationError(silence)]).publish(recording(tmp_path, "one")) == [RATE] * 5


async def test_each_window_of_a_growing_recording_is_published_once(tmp_path: Path) -> None:
    """Windows are not duplicated, even if the recording is read again before the broker has confirmed any."""
    desk = Desk([None])
    desk.sender.submit = lambda job, _: asyncio.sleep(0, desk.sender.sent.append(job))  # type: ignore[method-assign]
    first = replace(recording(tmp_path, "roof"), start_ns=10**18, growing=True)
    assert len(await desk.publish(first)) == 4
    assert len(await desk.publish(replace(first, start_ns=10**18 + 200_000_000))) == 2
    assert [job.job_id[-2:] for job in desk.sender.sent] == ["01", "02", "03", "04", "05", "06"]
