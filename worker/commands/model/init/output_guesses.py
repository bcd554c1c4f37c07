"""Guess from the graph which outputs are the position, the uncertainty and the confidence."""

from typing import Final

from heimdall.model.graph import Tensor
from worker.commands.model.init.guesses import Document, Guess, has_any

_PAIR: Final = 2
_TRIPLE: Final = 3

# Typical parts of names, the more specific first.
_KINDS: Final = (
    ("cholesky", ("chol", "tril", "factor")),
    ("sigma_rho", ("rho", "corr")),
    ("log_variance", ("log_var", "logvar")),
    ("variance", ("var",)),
    ("sigma", ("sigma", "std")),
)
_REGRESSION: Final = "variable"
"""How skl2onnx names the output of a regression, which is no variance."""
_POSITION: Final = ("position", "location", "coord", "latlon", "xy", "offset")
_UNCERTAINTY: Final = ("uncert", "cov", *(word for _, words in _KINDS for word in words))
_CONFIDENCE: Final = ("conf", "prob", "score")


def guess_position(outputs: list[Tensor]) -> Guess:
    """Draft how to read the position."""
    pairs = [tensor for tensor in outputs if _components(tensor) in {None, _PAIR}]
    named = [tensor for tensor in pairs if _named(tensor, _POSITION)]
    rest = [tensor for tensor in pairs if not _named(tensor, _UNCERTAINTY)]
    chosen = next(iter([*named, *rest]), None)
    document: Document = {
        "output": chosen.name if chosen else None,
        "frame": None,
        "origin": None,
        "axes": None,
        "scale": None,
        "offset": None,
        "metres_per_degree": None,
    }
    questions = {
        "frame": "wgs84_deg (absolute degrees); or delta_deg or enu_m, which also need position/origin",
        "axes": "order of the two numbers: [latitude, longitude], or [north, east] for enu_m, or reversed",
        "scale": "per axis: [1, 1], or the standard deviation if targets were standardised in training",
        "offset": "per axis: [0, 0], or the mean if targets were standardised in training",
    }
    return Guess(document, questions if chosen else questions | {"output": "which output is the position?"})


def guess_uncertainty(outputs: list[Tensor]) -> Guess:
    """Draft how to read the uncertainty."""
    chosen = next((tensor for tensor in outputs if _named(tensor, _UNCERTAINTY)), None)
    if chosen is None:
        document = {"output": None, "kind": None}
        return Guess(document, {"output": "which output is the uncertainty? a model without one cannot serve"})
    kind = next((kind for kind, words in _KINDS if _named(chosen, words)), None)
    questions = {"of": "`axis`, or `total` if it describes both axes together; each then gets half the variance"}
    questions["kind"] = "sigma, variance, log_variance, cholesky [l11, l21, l22] or sigma_rho [s1, s2, rho]"
    both_axes = _components(chosen) == _TRIPLE
    if both_axes:
        questions.pop("of")
    return Guess({"output": chosen.name, "kind": kind, "of": "axis" if both_axes else None}, questions)


def guess_confidence(outputs: list[Tensor]) -> Document | None:
    """Guess which output is a confidence."""
    chosen = next((tensor for tensor in outputs if _named(tensor, _CONFIDENCE)), None)
    return {"output": chosen.name} if chosen else None


def _named(tensor: Tensor, words: tuple[str, ...]) -> bool:
    return has_any(tensor.name.replace(_REGRESSION, ""), words)


def _components(tensor: Tensor) -> int | None:
    size = tensor.shape[-1] if tensor.shape else None
    return size if isinstance(size, int) else None
