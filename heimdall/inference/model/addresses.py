"""The ways in which commands let users name a model: a file, `builtin`, or an address in MLflow."""

from pathlib import Path
from typing import Final

MLFLOW_SCHEMES: Final = ("models:", "runs:")
ADDRESS_HELP: Final = (
    "The model: an .onnx file, `builtin`, or an MLflow URI (models:/NAME@ALIAS, models:/NAME/VERSION, "
    "models:/NAME/STAGE, runs:/RUN/PATH or models:/m-ID)."
)
CONTRACT_HELP: Final = (
    "The model's contract file. Default: the contract embedded in the model, or else contract.json beside it. For a "
    "file named model.onnx, contract.json takes precedence."
)


def names_builtin(address: str) -> bool:
    """Return whether an address means the built-in model. A file named `builtin` takes precedence."""
    return address == "builtin" and not Path(address).is_file()
