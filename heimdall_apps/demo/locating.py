"""Locate simulated scenes, through a broker or in this process."""

import asyncio
import time
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, cast

from rich.progress import Progress

from heimdall.client.asynchronous import HeimdallClient
from heimdall.client.local import Locator
from heimdall.client.options import JobOptions
from heimdall.errors import HeimdallError
from heimdall.inputs.job.capture import Capture
from heimdall.simulation import accuracy
from heimdall.simulation.scenes import FreshScene
from heimdall.wire.geo import Receiver
from heimdall.wire.result import LocalizationResult

CONFIDENCES: Final = (0.5, 0.9)
PACE_S: Final = 0.05
TIMEOUT_S: Final = 60.0
SESSIONS: Final = 6


@dataclass(frozen=True)
class Located:
    """A simulated scene, with the outcome of locating it.

    Attributes:
        latency_s: time from submitting the job to receiving its outcome.
    """

    scene: FreshScene
    answer: LocalizationResult | HeimdallError
    latency_s: float

    @property
    def result(self) -> LocalizationResult:
        """The localisation result. Use it only if the job succeeded."""
        assert isinstance(self.answer, LocalizationResult)
        return self.answer

    @property
    def truth(self) -> tuple[float, float]:
        """The true latitude and longitude of the transmitter, in degrees."""
        return self.scene.latitude_deg, self.scene.longitude_deg

    @property
    def error_m(self) -> float:
        """Distance of the fix from the true position."""
        return accuracy.error_m(self.result, self.truth)

    @property
    def covered(self) -> bool:
        """Whether the 90 % ellipse contains the true position."""
        return accuracy.covers(self.result, self.truth, 0.9)


def capture_of(scene: FreshScene) -> Capture:
    """Build the capture that a client would send for a simulated scene."""
    info, first = scene.metadata["global"], scene.metadata["captures"][0]
    return Capture(
        samples=scene.body,
        datatype=info["core:datatype"],
        channels=info["core:num_channels"],
        sample_rate=info["core:sample_rate"],
        center_frequency=first["core:frequency"],
        receivers=[Receiver.model_validate(receiver) for receiver in info["heimdall:receivers"]],
    )


async def locate_all(url: str, scenes: Sequence[FreshScene], progress: Progress) -> list[Located]:
    """Publish a scene every 50 ms, and collect the answers."""
    task = progress.add_task("locating", total=len(scenes))

    async with HeimdallClient(url) as client:

        async def locate(index: int, scene: FreshScene) -> Located:
            await asyncio.sleep(index * PACE_S)
            started = time.perf_counter()
            answer: LocalizationResult | HeimdallError
            try:
                answer = await client.locate(capture_of(scene), **_options(index))
            except HeimdallError as error:
                answer = error
            progress.advance(task)
            return Located(scene, answer, time.perf_counter() - started)

        return await asyncio.gather(*(locate(index, scene) for index, scene in enumerate(scenes)))


def locate_here(locator: Locator, scenes: Sequence[FreshScene], progress: Progress) -> list[Located]:
    """Locate one scene after another in this process."""
    located = []
    for index, scene in enumerate(progress.track(scenes, description="locating")):
        started = time.perf_counter()
        answer: LocalizationResult | HeimdallError
        try:
            answer = cast(LocalizationResult, locator.request(capture_of(scene), **_options(index)))
        except HeimdallError as error:
            answer = error
        located.append(Located(scene, answer, time.perf_counter() - started))
    return located


def _options(index: int) -> JobOptions:
    return {"session_id": f"demo-{index % SESSIONS}", "confidence": list(CONFIDENCES), "timeout": TIMEOUT_S}
