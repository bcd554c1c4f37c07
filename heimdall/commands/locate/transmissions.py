"""The jobs of `heimdall locate --arrivals`, and what their outcomes say about the stamps."""

import sys
from collections.abc import Iterator
from dataclasses import replace
from itertools import count
from typing import Final

from heimdall.amqp.job_message import new_job_id
from heimdall.calibration.clocks import Calibration
from heimdall.commands.common.file_options import FileOptions
from heimdall.commands.common.stamp_options import StampOptions
from heimdall.commands.locate.jobs import Job, Outcome
from heimdall.commands.locate.local_metres import in_frame
from heimdall.errors import CaptureError, LocalizationError
from heimdall.files.folders import slug
from heimdall.files.readers.raw_iq import STDIN
from heimdall.files.receivers import frame_of
from heimdall.job_errors import FaultyRow
from heimdall.quantities import given_receivers
from heimdall.stamps.lines import pieces_of
from heimdall.stamps.resolution import duration
from heimdall.stamps.scatter import Contradiction, Scatter
from heimdall.stamps.stream import ArrivalsStream
from heimdall.stamps.table import ArrivalsTable
from heimdall.stamps.transmission import Transmission
from heimdall.wire.job import Arrivals
from heimdall.wire.problems import Problem
from heimdall.wire.result import LocalizationResult

__all__ = ["StampOptions", "Transmissions"]

_MISLEADING: Final = 3.0
"""With a sigma that is too small by this factor, a 95 % ellipse holds 28 %, and every fix is doubted. Chosen so that
below it, the flag still tells the fixes whose own stamps disagree from the others."""


class Transmissions:
    """The transmissions of a table or a stream, as jobs. A faulty one gets its error, as if from a worker.

    Raises:
        CaptureError: the table as a whole, or an option, is not valid.
    """

    def __init__(self, stamps: StampOptions, described: FileOptions, job_id: str | None) -> None:
        assert stamps.arrivals is not None
        receivers = given_receivers(described.rx or [], described.receivers)
        given = replace(
            stamps.given(receivers),
            time_sigma_ns=described.time_sigma_ns(),
            transmitter=described.transmitter(),
            height_sigma_m=described.height_sigma_m(),
            calibration=Calibration.read(described.receivers),
        )
        self._source: ArrivalsTable | ArrivalsStream
        self.count: int | None = None
        """Number of jobs; None for a stream."""
        if str(stamps.arrivals) == STDIN:
            if sys.stdin is None:
                raise CaptureError("--arrivals -: standard input is closed")
            # Unbuffered, it returns what has come, and holds no lock that would keep Python from ending.
            stdin = getattr(sys.stdin.buffer, "raw", sys.stdin.buffer)
            self._source = ArrivalsStream(pieces_of(stdin.read, "standard input"), given)
        else:
            self._source = ArrivalsTable(stamps.arrivals, given)
            self.count = len(self._source)
        if job_id is not None and self.count != 1:
            has = "is a stream" if self.count is None else f"has {self.count} transmissions"
            raise CaptureError(f"--job-id names one job, and {stamps.arrivals} {has}")
        self._frame = frame_of(receivers)
        self._job_id, self._run, self._numbers = job_id, new_job_id()[:12], count()
        self._own_sigmas = any(one.time_sigma_ns is not None for one in receivers)
        self._left_out = 0
        self._first_left_out = ""
        self._scatter = Scatter()
        self._contradiction: Contradiction | None = None

    def batches(self) -> Iterator[list[Job]]:
        """The jobs in order, in lists that are located together. A stream yields what it has, and blocks for more."""
        return (list(map(self._job, batch)) for batch in self._source.batches())

    def review(self, outcomes: list[Outcome]) -> list[Outcome]:
        """Learn from a batch's outcomes. Returns them with the doubts that only all stamps together can raise."""
        sampled = False
        for one in outcomes:
            job = one.job.content
            if one.error is None and isinstance(job, Arrivals) and self._scatter.wants(job):
                assert isinstance(one.result, LocalizationResult)
                self._scatter.add(job, one.result)
                sampled = True
        if sampled:
            self._contradiction = self._scatter.contradiction()
        doubts: list[dict[str, str]] = []
        if self._source.doubt:
            doubts.append({"code": "stamp_unit", "detail": self._source.doubt})
        if self._contradiction and self._contradiction.ratio > _MISLEADING:
            doubts.append({"code": "sigma_too_small", "detail": self._about_sigma(self._contradiction)})
        return in_frame([_doubted(one, doubts) for one in outcomes] if doubts else outcomes, self._frame)

    def closing_notes(self) -> list[str]:
        """Warnings about the run as a whole."""
        notes = self._source.notes() if isinstance(self._source, ArrivalsStream) else []
        if self._left_out:
            notes.append(f"receptions left out: {self._left_out:,}; the first was {self._first_left_out}")
        if self._source.doubt:
            notes.append(self._source.doubt)
        if self._contradiction:
            notes.append(self._about_sigma(self._contradiction))
        return notes

    def _job(self, one: Transmission) -> Job:
        job_id = self._job_id or f"{slug(one.name)}-{self._run}-{next(self._numbers)}"
        if isinstance(one.job, CaptureError):
            problem = Problem.model_validate(FaultyRow(str(one.job)).problem(job_id))
            return Job(one.name, LocalizationError(problem), source=one.source)
        if one.ignored:
            self._left_out += len(one.ignored)
            self._first_left_out = (
                self._first_left_out or f"{one.ignored[0].id} in {one.name} ({one.ignored[0].reason})"
            )
        return Job(one.name, one.job, job_id, one.ignored, one.source)

    def _about_sigma(self, found: Contradiction) -> str:
        sigma = duration(found.time_sigma_ns, 2)
        size = f"{found.ratio:.1f} times too small" if found.ratio > 1 else f"{1 / found.ratio:.1f} times too large"
        remedy = f"give --time-sigma {sigma.replace(' ', '').replace('µ', 'u')}"
        if self._own_sigmas:
            remedy = "correct time_sigma_ns in the receivers' table"
        return (
            f"the ellipses are {size}: in {found.transmissions} transmissions with a stamp to spare, the stamps "
            f"scatter by about {sigma}; {remedy}"
        )


def _doubted(outcome: Outcome, doubts: list[dict[str, str]]) -> Outcome:
    if outcome.error:
        return outcome
    fix = outcome.members
    flags = list(dict.fromkeys([*fix["flags"], "inconsistent"]))
    return Outcome(outcome.job, {**fix, "flags": flags, "warnings": [*fix["warnings"], *doubts]})
