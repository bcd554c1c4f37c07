"""Parse multipart uploads, and read the uploaded files as one recording, as `heimdall locate` would."""

import logging
import tempfile
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from python_multipart.exceptions import FormParserError
from python_multipart.multipart import Field, File, FormParser, parse_options_header

from heimdall.errors import CaptureError
from heimdall.errors.message import for_gateway
from heimdall.inputs.files.combine import is_one_scene
from heimdall.inputs.files.load import load, load_together
from heimdall.inputs.files.reading import Loaded, ReadOptions
from heimdall.inputs.files.sigmf.metadata import COLLECTION_SUFFIX, DATA_SUFFIX, META_SUFFIX
from heimdall_apps.gateway.problems import GatewayProblem
from heimdall_apps.gateway.query import JobQuery

MULTIPART: Final = "multipart/form-data"
_PARTS: Final = 130
"""Maximum number of parts in a multipart upload.

This is enough for the largest SigMF collection, which has two files per receiver and one collection file.
"""
_LONGEST_NAME: Final = 200
"""Maximum length of an uploaded file's name, in bytes. File systems allow 255."""
_RECEIVERS: Final = ".receivers"
"""Temporary file name for the receiver table. It cannot collide, since upload names may not start with a dot."""

# The parser logs each fault before it raises it. The client is told, and must not be able to fill the gateway's log.
logging.getLogger("python_multipart").setLevel(logging.CRITICAL)


@dataclass(frozen=True, slots=True)
class FormPart:
    """One part of a multipart form: its content and, if it has one, its file name."""

    content: bytes
    filename: str | None


Form = Mapping[str, Sequence[FormPart]]
"""The parts of a multipart form, grouped by field name."""


def read_form(content_type: str, body: bytes) -> Form:
    """Parse a complete multipart body.

    Starlette's parser is not used, because it decodes parts without a file name as text, which corrupts samples.

    Raises:
        GatewayProblem: it is not a valid form, or has too many parts.
    """
    form: dict[str, list[FormPart]] = defaultdict(list)
    ended: list[bool] = []

    def add(part: Field | File) -> None:
        if sum(map(len, form.values())) == _PARTS:
            raise _invalid_form(f"it has more than {_PARTS} parts")
        if isinstance(part, File):
            part.file_object.seek(0)
            read = FormPart(part.file_object.read(), (part.file_name or b"").decode(errors="replace"))
        else:
            read = FormPart(part.value or b"", None)
        form[(part.field_name or b"").decode(errors="replace")].append(read)

    boundary = parse_options_header(content_type)[1].get(b"boundary")
    if not boundary:
        raise _invalid_form("its Content-Type has no boundary; let the HTTP library set that header")
    in_memory = {"MAX_MEMORY_FILE_SIZE": len(body)}
    try:
        _parse(FormParser(MULTIPART, add, add, lambda: ended.append(True), boundary, config=in_memory), body)
    except FormParserError as error:
        raise _invalid_form(str(error)) from None
    if not ended:
        raise _invalid_form("it does not end with its boundary")
    return form


def _parse(parser: FormParser, body: bytes) -> None:
    try:
        parser.write(body)
    finally:
        # The parser and its callbacks refer to each other, which would keep all parts until a garbage collection.
        parser.parser = None


def _invalid_form(reason: str) -> GatewayProblem:
    return GatewayProblem("malformed_request", f"the body is not valid {MULTIPART}: {reason[:200]}")


def read_files(form: Form, query: JobQuery) -> Loaded:
    """Read a recording from the form fields `file` and, if present, `receivers`.

    Raises:
        GatewayProblem, CaptureError: the files are not valid.
    """
    contents = {_name(file): file.content for file in form["file"]}
    if len(contents) < len(form["file"]):
        raise GatewayProblem("malformed_request", "two files have the same name")
    with tempfile.TemporaryDirectory(prefix="heimdall-") as folder:
        paths = [_written(Path(folder, name), content) for name, content in contents.items()]
        receivers_path = (
            _written(Path(folder, _RECEIVERS), form["receivers"][-1].content) if "receivers" in form else None
        )
        try:
            reading = query.reading(receivers_path)
            per_file = replace(reading, unpacked_bytes=reading.unpacked_bytes // len(paths))
            return _recording(paths, per_file)
        except (ValueError, OSError) as error:  # Also if a file refers to another by an invalid name.
            text = for_gateway(error).replace(f"{folder}/{_RECEIVERS}", "`receivers`").replace(f"{folder}/", "")
            raise CaptureError(text) from None


def _written(path: Path, content: bytes) -> Path:
    path.write_bytes(content)
    return path


def _recording(paths: Sequence[Path], reading: ReadOptions) -> Loaded:
    """Load files as one recording: a SigMF recording or collection, a single file, or one file per receiver."""
    if len(paths) == 1 and paths[0].name.endswith((COLLECTION_SUFFIX, META_SUFFIX)):
        needed = f"its {DATA_SUFFIX} file" if paths[0].name.endswith(META_SUFFIX) else "the files of its recordings"
        raise CaptureError(f"{paths[0].name} holds no samples: upload {needed} too, with one field `file` per file")
    for suffix in (COLLECTION_SUFFIX, META_SUFFIX):
        found = [path for path in paths if path.name.endswith(suffix)]
        if len(found) == 1:
            return load(found[0], reading, warn=False)
    if len(paths) == 1 and not paths[0].name.endswith(DATA_SUFFIX):
        return load(paths[0], reading, warn=False)
    if is_one_scene(paths, reading):
        return load_together(paths, reading, warn=False)
    raise GatewayProblem(
        "malformed_request",
        f"the files do not form one recording. Send a {META_SUFFIX} file with its {DATA_SUFFIX} file, or a "
        f"{COLLECTION_SUFFIX} file with all its recordings, or one file of another format, or several single-channel "
        "files with an `rx` for each",
    )


def _name(file: FormPart) -> str:
    name = file.filename
    if (
        not name
        or name.startswith((".", "-"))
        or "/" in name
        or not name.isprintable()
        or len(name.encode()) > _LONGEST_NAME
    ):
        raise GatewayProblem(
            "malformed_request",
            f"each `file` must have a filename of at most {_LONGEST_NAME} bytes, without folders, that does not start "
            "with a dot or a hyphen",
        )
    return name
