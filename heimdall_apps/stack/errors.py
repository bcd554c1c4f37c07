"""Errors of the local stack."""


class LocalStackError(Exception):
    """Base class of errors in running local servers. The message says how to solve the problem."""


class MissingProgram(LocalStackError):
    """Raised when a required program is not installed and cannot be obtained."""


class StartFailed(LocalStackError):
    """A process ended or did not become ready in time; the message ends with its log."""

    @property
    def headline(self) -> str:
        """The error message without the appended log output."""
        return str(self).partition("\n")[0]


class ContainerRemoved(LocalStackError):
    """Raised when somebody else has removed a server's container."""


class NotControllable(LocalStackError):
    """Raised when an operation or setting is not supported for an external or containerised server."""


class AlreadyRunning(LocalStackError):
    """Raised when another `heimdall up` is already using the same data folder."""


class ForeignFolder(LocalStackError):
    """The folder for `heimdall up` holds files that are not its own."""
