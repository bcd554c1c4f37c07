"""Put the weights of a model into its ONNX file."""

import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import onnx
from google.protobuf.message import DecodeError, EncodeError

from worker.commands.model.check.candidate import NoSuchModel


@contextmanager
def embedded(model: Path) -> Iterator[Path]:
    """Provide a temporary copy of a model as a single file of the same name.

    Raises:
        NoSuchModel: the file is not a model, a file of weights is missing, or the result exceeds 2 GiB.
    """
    with tempfile.TemporaryDirectory(prefix="heimdall-embed-") as directory:
        whole = Path(directory) / model.name
        try:
            loaded = onnx.load(str(model), format="protobuf")
            onnx.save_model(loaded, str(whole), format="protobuf", save_as_external_data=False)
        except (DecodeError, UnicodeDecodeError) as error:
            raise NoSuchModel(f"{model}: not an ONNX model: {error}") from error
        except (OSError, ValueError, EncodeError, onnx.checker.ValidationError) as error:
            raise NoSuchModel(f"{model}: its weights cannot be embedded: {error}") from error
        yield whole
