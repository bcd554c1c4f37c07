"""`heimdall locate FILE…`: locate the transmitter in recordings, or from a table of times of arrival.

Results go to standard output, everything else to standard error. Exit codes: 0 all located; 1 a job was answered with
an error; 2 wrong input or option, nothing was sent; 3 the broker did not answer, or refused a job.
"""

from heimdall.commands.locate.cli import app

__all__ = ["app"]
