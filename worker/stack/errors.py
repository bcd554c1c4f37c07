"""Errors of the local stack."""


class LocalStackError(Exception):
    """Base class of these errors; the message says how to solve the problem."""


class MissingProgram(LocalStackError):
    """A program is missing, and cannot be had here."""


class StartFailed(LocalStackError):
    """A process ended or did not become ready in time; the message ends with its log."""

    @property
    def headline(self) -> str:
        """The message without the log."""
        return str(self).partition("\n")[0]


class NotControllable(LocalStackError):
    """The server was given by URL, or runs in a container: it cannot be stopped, paused or configured as requested."""


class AlreadyRunning(LocalStackError):
    """Another `heimdall up` uses the same folder."""
