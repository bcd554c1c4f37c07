"""Service-level exceptions. Errors of individual jobs are in `heimdall.errors.jobs`."""

from typing import ClassVar

from heimdall.errors import HeimdallError


class SettingRefused(HeimdallError):
    """Raised when a setting cannot work on this machine. The message names the environment variable.

    Attributes:
        exit_code: the code with which the process exits after this error.
    """

    exit_code: ClassVar[int] = 2


class Unavailable(HeimdallError):
    """Raised when a dependency such as Redis is unavailable. Affected jobs are held or requeued, not failed."""
