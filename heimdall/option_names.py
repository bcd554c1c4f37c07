"""Replace command-line flags in messages with Python parameter names when Heimdall is used as a library.

All messages are written with flags. `for_caller` translates them unless a command is running.
"""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

PARAMETERS: Final = {
    "--all": "heimdall.locate_all",
    "--arrivals": "arrivals",
    "--band": "ReadOptions.band_hz",
    "--bits": "ReadOptions.bits",
    "--capture": "ReadOptions.capture",
    "--channels": "ReadOptions.channels",
    "--counter-period": "counter_period",
    "--datatype": "ReadOptions.datatype",
    "--duration": "Window.duration_s",
    "--freq": "ReadOptions.center_frequency",
    "--mark": "marks",
    "--rate": "ReadOptions.sample_rate",
    "--receivers": "receivers",
    "--rx": "receivers",
    "--samples": "Window.samples",
    "--start": "Window.start_s",
    "--tick-rate": "tick_rate_hz",
    "--time": "capture_time",
    "--time-sigma": "time_sigma_ns",
    "--truth": "truth",
    "--verify": "ReadOptions.verify",
    "--window-ms": "heimdall.cut",
    "--within": "within",
}
_PHRASES: Final = {
    "--receivers or --rx": "receivers",
    "time_sigma_ns (--time-sigma)": "time_sigma_ns",
    "--time-sigma 100ns": "time_sigma_ns=100",
    "heimdall publish --claims": "publish with store=ClaimStore(…)",
    "heimdall locate --all": "heimdall.locate_all",
    "into --arrivals -": "into heimdall locate --arrivals -",
}
"""Maps phrases about command-line flags in messages to their wording for users of the Python API.

These phrases cannot be translated one flag at a time.
"""
_EXPONENTS: Final = {"k": "e3", "M": "e6", "G": "e9"}
_FLAG: Final = re.compile(
    r"""
    (?<![^\s(`]) (?<!heimdall\ locate\ )  # Neither inside a user's text, nor in a whole command line.
    (?P<flag>--[a-z]+(?:-[a-z]+)*) (?![\w-]|\.\w)
    (?: (?P<between>,\ such\ as\ |\ ) (?:(?P=flag)\ )? (?P<number>[\d.]+)(?P<prefix>[kMG])\b )?  # An example: 2.4M.
    """,
    re.VERBOSE,
)

_running_commands: list[object] = []


@contextmanager
def naming_flags() -> Iterator[None]:
    """Leave command-line flags in messages untranslated, in all threads, inside the `with` block."""
    _running_commands.append(object())
    try:
        yield
    finally:
        _running_commands.pop()


def for_caller(message: str) -> str:
    """Replace the command-line flags in a message with Python parameter names, unless a command is running."""
    if _running_commands or "--" not in message:
        return message
    for phrase, translation in _PHRASES.items():
        message = message.replace(phrase, translation)
    return _FLAG.sub(_parameter, message)


def _parameter(match: re.Match[str]) -> str:
    name = PARAMETERS.get(match["flag"])
    if name is None:
        return match[0]
    if match["number"] is None:
        return name
    return f"{name}{match['between']}{match['number']}{_EXPONENTS[match['prefix']]}"
