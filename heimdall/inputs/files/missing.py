"""Find everything that the user must still give for some recordings, so that one run names it all."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from heimdall.errors import CaptureError, option
from heimdall.errors.message import Message, joined
from heimdall.errors.option import Option
from heimdall.inputs.files.combine import as_one_channel
from heimdall.inputs.files.formats import open_sources
from heimdall.inputs.files.reading import ReadOptions
from heimdall.inputs.files.recording import StoredCapture
from heimdall.inputs.files.sidecars import expanded

_STAND_INS: Final[tuple[dict[str, Any], ...]] = (
    {},
    {"sample_rate": 1e6},
    {"datatype": "cu8"},
    {"sample_rate": 1e6, "datatype": "cu8"},
)
"""Values that let a file open although the user has not given them, so that its other metadata can be seen."""
_WHAT: Final = {
    option.RATE: "the sample rate",
    option.DATATYPE: "the datatype",
    option.RECEIVERS: "the receivers' positions",
    option.TIME: "the start time",
    option.TIME_SIGMA: "for the built-in model, the clocks' sigma",
}


def also_missing(
    files: Sequence[str | Path], options: ReadOptions, said: Message, *, needs_sigma: bool
) -> Message | None:
    """Return a sentence with the missing inputs that `said` does not name. None if it names none of them, or all.

    Only the first file is examined.

    Args:
        said: the message about a failure.
        needs_sigma: whether the model may be the built-in one, which needs the clocks' sigma.
    """
    missing = list(_missing(files, options, needs_sigma=needs_sigma))
    others = [lacking for lacking in missing if not _is_named(lacking, said)]
    if len(others) in {0, len(missing)}:
        return None
    return Message("Also missing: ", joined("; ", (Message(f"{_WHAT[each]} (", each, ")") for each in others)))


@contextmanager
def naming_all_missing(files: Sequence[str | Path], options: ReadOptions, *, needs_sigma: bool) -> Iterator[None]:
    """Extend an error about one missing input by the others."""
    try:
        yield
    except CaptureError as error:
        if more := also_missing(files, options, Message(error), needs_sigma=needs_sigma):
            raise CaptureError(Message(error, ". ", more)) from None
        raise


def _is_named(lacking: Option, said: Message) -> bool:
    return said.mentions(lacking) or (lacking == option.RECEIVERS and said.mentions(option.RX))


def _missing(files: Sequence[str | Path], options: ReadOptions, *, needs_sigma: bool) -> Iterator[Option]:
    with suppress(CaptureError):
        paths = [Path(name) for name in expanded(files)]
        for stand_ins in _STAND_INS:
            if first := _opened(paths[0], replace(as_one_channel(options), **stand_ins)):
                yield from [option.RATE] * ("sample_rate" in stand_ins) + [option.DATATYPE] * ("datatype" in stand_ins)
                receivers = options.receivers or first.receivers
                if not receivers:
                    yield option.RECEIVERS
                if options.timing_matters and first.start_ns is None and len(paths) > 1 and first.channels == 1:
                    yield option.TIME
                sigmas_ns = [options.time_sigma_ns, first.time_sigma_ns, *(each.time_sigma_ns for each in receivers)]
                if needs_sigma and all(sigma_ns is None for sigma_ns in sigmas_ns):
                    yield option.TIME_SIGMA
                return


def _opened(path: Path, options: ReadOptions) -> StoredCapture | None:
    with suppress(CaptureError):
        first = open_sources(path, options)[0]
        return first if isinstance(first, StoredCapture) else None
    return None
