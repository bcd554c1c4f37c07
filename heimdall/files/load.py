"""Read a file of any supported format."""

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from heimdall.errors import CaptureError
from heimdall.files.combine import open_together
from heimdall.files.readers.raw_iq import STDIN, open_stdin
from heimdall.files.reading import Loaded, ReadOptions
from heimdall.files.sources import Source, open_sources


def load(file: str | Path, options: ReadOptions | None = None) -> Loaded:
    """Read IQ from a file.

    Args:
        file: in any format that `heimdall formats` lists, or `-` for raw IQ from standard input.
        options: what the file itself does not say.

    Raises:
        CaptureError: the file cannot be read as IQ; the message says what would be right.
    """
    options = options or ReadOptions()
    if str(file) == STDIN:
        return _chosen([open_stdin(options)], options)
    return _chosen(open_sources(Path(file), options), options)


def load_together(files: Sequence[Path], options: ReadOptions) -> Loaded:
    """Read several single-channel files as one scene; raises what `open_together` raises."""
    return _chosen(open_together(files, options), options)


def _chosen(sources: Sequence[Source], options: ReadOptions) -> Loaded:
    numbers = [one.index for one in sources]
    chosen = numbers[0] if options.capture is None else options.capture
    if chosen not in numbers:
        raise CaptureError(f"{sources[0].title}: --capture {chosen}: it has captures {numbers[0]} to {numbers[-1]}")
    loaded = sources[numbers.index(chosen)].load(options)
    if len(sources) == 1:
        return loaded
    note = (
        f"{sources[0].title}: capture {chosen} of {numbers[0]} to {numbers[-1]} (retuned or interrupted); "
        "choose with --capture"
    )
    return replace(loaded, notes=(note, *loaded.notes))
