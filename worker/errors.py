"""Exceptions of the service. Those that end a job are in `heimdall.job_errors`."""

from typing import ClassVar

from heimdall.errors import HeimdallError


class SettingRefused(HeimdallError):
    """A setting that cannot work on this machine; the message names its variable.

    Attributes:
        exit_code: of the process that exits because of it.
    """

    exit_code: ClassVar[int] = 2


class Unavailable(HeimdallError):
    """A dependency does not answer. The job is not answered: it is kept, or returns to the queue."""
