"""The jobs of `heimdall locate --arrivals`."""

from collections.abc import Iterator
from dataclasses import dataclass

from heimdall.amqp.job_message import new_job_id
from heimdall.calibration.clocks import Calibration
from heimdall.commands.common import parameters as p
from heimdall.commands.common.file_options import FileOptions
from heimdall.commands.locate.jobs import Job
from heimdall.errors import CaptureError, LocalizationError
from heimdall.files.arrivals import read_arrivals
from heimdall.files.folders import slug
from heimdall.job_errors import MalformedMetadata
from heimdall.quantities import given_receivers
from heimdall.wire.problems import Problem


@dataclass(frozen=True, slots=True)
class StampOptions:
    """The options that name and describe time stamps."""

    arrivals: p.ArrivalsFile = None


class Transmissions:
    """The transmissions of a table, as jobs. A faulty one gets its error, as if from a worker.

    Raises:
        CaptureError: the table as a whole, or an option, is not valid.
    """

    def __init__(self, stamps: StampOptions, described: FileOptions, job_id: str | None) -> None:
        assert stamps.arrivals is not None
        receivers = given_receivers(described.rx or [], described.receivers)
        self._table = read_arrivals(
            stamps.arrivals, receivers, described.time_sigma_ns(), described.transmitter(), described.height_sigma_m()
        )
        self.count: int | None = len(self._table)
        """Number of jobs; None for a stream."""
        if job_id is not None and len(self._table) > 1:
            raise CaptureError(f"--job-id names one job, and {stamps.arrivals} has {self.count} transmissions")
        self._calibration, self._job_id = Calibration.read(described.receivers), job_id

    def batches(self) -> Iterator[list[Job]]:
        """The jobs in order, in lists that are located together. A stream yields what it has, and blocks for more."""
        run, jobs = new_job_id()[:12], []
        for index, one in enumerate(self._table):
            own_id = self._job_id or f"{slug(one.name)}-{run}-{index}"
            try:
                content = one.job if isinstance(one.job, CaptureError) else self._calibration.correct(one.job)
            except CaptureError as error:
                content = error
            if isinstance(content, CaptureError):
                problem = Problem.model_validate(MalformedMetadata(str(content)).problem(own_id))
                jobs.append(Job(one.name, LocalizationError(problem)))
            else:
                jobs.append(Job(one.name, content, own_id))
        yield jobs
