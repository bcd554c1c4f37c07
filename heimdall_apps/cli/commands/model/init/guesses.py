"""Guess the meaning of an ONNX graph's inputs and outputs from their names, shapes and types.

An unknown value is left null, with a question for the user. A guessed value is filled in, with a request to confirm it.
"""

from dataclasses import dataclass
from typing import Any, Final, get_args

from heimdall.inference.contract.inputs import ColumnName
from heimdall.inference.model.graph import Size, Tensor
from heimdall.wire.sigmf import MAX_CHANNELS

Document = dict[str, Any]
Questions = dict[str, str]

OWN_PREPROCESSING: Final = (
    "For any other input, choose the feature `iq`: export a wrapper that takes (batch, receiver, 2, sample), and "
    "reshapes or preprocesses that for the network (docs/tutorial-model.md, Your own preprocessing)"
)
CONSTANT_SIGMA: Final = (
    "the constant uncertainty of every fix, as one sigma in metres. Begin with a guess, then use the constant_sigma_m "
    "that `heimdall evaluate` measures"
)

_LONGEST_TABLE: Final = MAX_CHANNELS
"""An axis with more entries cannot list receivers, and is far too long for the kinds of column that exist."""
_INTEGERS: Final = ("int32", "int64")
_PAIR: Final = 2
_WITHOUT_RECEIVER: Final = 3
_WITH_RECEIVER: Final = 4
_PER_RECEIVER: Final = 2

# Typical parts of names, the more specific first.
_FEATURES: Final = (
    ("receiver_mask", ("mask", "present", "active", "valid", "heard")),
    ("log_mel", ("mel", "spec")),
    ("iq", ("iq", "wave", "samples")),
    ("receiver_ids", ("id",)),
    ("receiver_positions", ("position", "location", "coord", "geo")),
)
_TRIPLE: Final = 3

# Typical parts of names, the more specific first.
_KINDS: Final = (
    ("cholesky", ("chol", "tril", "factor")),
    ("sigma_angle", ("angle", "theta")),
    ("sigma_rho", ("rho", "corr")),
    ("log_variance", ("log_var", "logvar")),
    ("variance", ("var",)),
    ("sigma", ("sigma", "std")),
)
_REGRESSION: Final = "variable"
"""Name that skl2onnx gives to a regression output. It contains "var", but must not be taken for a variance."""
_POSITION: Final = ("position", "location", "coord", "latlon", "xy", "offset")
_UNCERTAINTY: Final = ("uncert", "cov", *(word for _, words in _KINDS for word in words))
_CONFIDENCE: Final = ("conf", "prob", "score")


@dataclass(slots=True)
class Guess:
    """A drafted section of a contract, with its open questions keyed by relative JSON path."""

    document: Document
    questions: Questions


def guess_input(tensor: Tensor, rows: int | None) -> Guess:
    """Draft the contract entry for one input tensor.

    Args:
        rows: size of the receiver axis according to the other inputs; None if unknown.
    """
    feature = _feature(tensor)
    common: Document = {"feature": feature, "dtype": tensor.dtype}
    match feature:
        case "log_mel":
            return _log_mel(tensor, common, rows)
        case "iq":
            return _iq(tensor, common)
        case "receiver_mask":
            question = "does true (or 1) mean `present` or `absent`?"
            document = common | {"axes": ["batch", "receiver"], "true_means": None, "of": None}
            of = (
                "which receivers count as present: all `receivers` of the job, or only those with `signals` (see "
                "measurement)"
            )
            return Guess(document, {"true_means": question, "of": of})
        case "receiver_ids":
            question = "{id: integer} as in training, with `unknown` for other ids; or `row`, the receiver's row number"
            return Guess(common | {"axes": ["batch", "receiver"], "table": None}, {"table": question})
        case "receiver_features" | "receiver_positions":
            return _columns(tensor, common)
        case _:
            question = (
                f"which feature is {tensor}? The worker computes log_mel, receiver_features, receiver_positions, "
                f"receiver_ids and receiver_mask. {OWN_PREPROCESSING}"
            )
            return Guess(common | {"axes": None}, {"feature": question})


def rows_elsewhere(inputs: list[Tensor]) -> int | None:
    """Infer the size of the receiver axis from any inputs of shape (batch, receiver). Return None if unknown."""
    sizes = {tensor.shape[1] for tensor in inputs if tensor.shape is not None and len(tensor.shape) == _PER_RECEIVER}
    return next((size for size in sizes if isinstance(size, int)), None)


def receiver_rows(tensor: Tensor, guess: Guess) -> Size:
    """Return the size of an input's receiver axis. The result is 1 without such an axis, and None if unknown."""
    axes = guess.document.get("axes") or []
    if "receiver" not in axes:
        return 1 if axes else None
    place = axes.index("receiver")
    return tensor.shape[place] if tensor.shape is not None and place < len(tensor.shape) else None


def _feature(tensor: Tensor) -> str | None:
    rank = len(tensor.shape) if tensor.shape is not None else 0
    named = next((feature for feature, words in _FEATURES if has_any(tensor.name, words)), None)
    if tensor.dtype == "bool":
        return "receiver_mask"
    if tensor.dtype in _INTEGERS:
        return named if named == "receiver_mask" else "receiver_ids"
    if rank == _PER_RECEIVER:
        return "receiver_mask" if named == "receiver_mask" else None
    if rank == _WITH_RECEIVER:
        likely = "iq" if _PAIR in (tensor.shape or ())[1:] else "log_mel"
        return named if named in {"iq", "log_mel"} else likely
    return _feature_of_matrix(tensor, named) if rank == _WITHOUT_RECEIVER else None


def _feature_of_matrix(tensor: Tensor, named: str | None) -> str | None:
    """Guess the feature of an input with two axes besides the batch: a table, or the signal of a single receiver."""
    if named in {"log_mel", "receiver_positions"}:
        return named
    sizes = (tensor.shape or ())[1:]
    if named != "iq" and not any(map(_is_long, sizes)):
        return "receiver_features"
    # The feature cannot put I and Q of several receivers on one axis, as in (batch, 6, 2000).
    return "iq" if _PAIR in sizes or not any(isinstance(size, int) for size in sizes) else None


def _is_long(size: Size) -> bool:
    return isinstance(size, int) and size > _LONGEST_TABLE


def _log_mel(tensor: Tensor, common: Document, rows: int | None) -> Guess:
    axes = _with_receiver(tensor, ["mel", "frame"], rows)
    count, n_mels = _fixed(tensor, axes, "frame"), _fixed(tensor, axes, "mel")
    document = common | {
        "axes": axes,
        "signal": None,
        "n_fft": None,
        "hop": None,
        "window": None,
        "boundary": None,
        "sides": None,
        "n_mels": n_mels,
        "fmin": None,
        "fmax": None,
        "sample_rate": None,
        "mel_scale": None,
        "filter_norm": None,
        "power_scale": None,
        "floor": {"kind": None, "value": None},
        "log": None,
        "normalise": {"kind": None},
        "frames": {"count": count, "place": None, "pad": None} if count else None,
        "receiver_padding": None,
    }
    relevant = {place: text for place, text in _LOG_MEL_QUESTIONS.items() if count or not place.startswith("frames")}
    return Guess(document, relevant)


_LOG_MEL_QUESTIONS: Final = {
    "axes": "is this the order of the graph's axes?",
    "n_fft": "FFT length in samples",
    "hop": "distance between frames in samples",
    "fmin": "lowest frequency in hertz; usually minus half the sample rate for complex IQ, and 0 for the envelope",
    "fmax": "highest frequency in hertz; null = half the sample rate",
    "sample_rate": "sample rate for which the filters were built in training, in hertz",
    "window": "the FFT window: hann, hamming, blackman or boxcar (all in their periodic form)",
    "floor/kind": "how the logarithm avoids zero: `add` a constant, or `clamp` to a minimum",
    "floor/value": "the value added before the logarithm, or the minimum power, such as 1e-9",
    "boundary": (
        "how the signal is padded: `none`, or, if frames are centred, `zeros` (scipy.signal.stft), `centre_zeros` or "
        "`centre_reflect`"
    ),
    "signal": "what was transformed: `envelope` (the magnitude of the samples), `real` (their real part) or `iq`",
    "sides": "sides of the spectrum: `two`, or `one` (not possible for iq)",
    "mel_scale": "the mel scale: htk, slaney or linear; librosa's default is slaney",
    "filter_norm": "normalisation of the mel filters: slaney or none; librosa's default is slaney",
    "power_scale": "the factor by which your training library scales powers: none, 1/n_fft or 1/sum(w)²",
    "log": "`db` (10·lg) or `ln`",
    "normalise/kind": "normalisation: none, fixed (mean, std), per_sample or per_receiver",
    "frames/place": "where to crop and pad: start or centre",
    "frames/pad": "how to pad: zeros, reflect or edge",
    "receiver_padding": "what empty rows contain: `fill` for a constant, or `repeat` for copies of the other rows",
}


def _iq(tensor: Tensor, common: Document) -> Guess:
    axes = _iq_axes((tensor.shape or ())[1:])
    document = common | {
        "axes": axes,
        "length": _fixed(tensor, axes, "sample"),
        "place": None,
        "pad": None,
        "scale": None,
    }
    return Guess(
        document,
        {
            "length": "number of samples per receiver in training",
            "place": "where to crop and pad: start or centre",
            "pad": "how to pad: zeros, reflect or edge",
            "scale": (
                "the factor by which the samples (full scale = 1) were multiplied in training; use 1 if they were not "
                "scaled"
            ),
        },
    )


def _iq_axes(sizes: tuple[Size, ...]) -> list[str]:
    """Name the axes of IQ, given their sizes after the batch's. I and Q are on the last axis of size 2."""
    pair = max((index for index, size in enumerate(sizes) if size == _PAIR), default=len(sizes) - _PAIR)
    others = [size for index, size in enumerate(sizes) if index != pair]
    axes = ["sample", "receiver"] if _is_long(others[0]) else ["receiver", "sample"]
    axes = axes if len(others) > 1 else ["sample"]
    return ["batch", *axes[:pair], "iq", *axes[pair:]]


def _columns(tensor: Tensor, common: Document) -> Guess:
    axes = ["batch", "receiver", "column"]
    count = _fixed(tensor, axes, "column")
    question = (
        "the columns in order: lat, lon, alt (degrees, metres), or delta_lat, delta_lon or north_m, east_m (from "
        "the origin)"
        if common["feature"] == "receiver_positions"
        else (
            f"the columns in order: {', '.join(get_args(ColumnName))} (arrival_* and time_sigma_ns need `timing`); "
            f"set offset and scale as in training: the model gets (value - offset)/scale. {OWN_PREPROCESSING}"
        )
    )
    return Guess(common | {"axes": axes, "columns": [{"name": None}] * (count or 1)}, {"columns": question})


def _with_receiver(tensor: Tensor, own: list[str], rows: int | None) -> list[str]:
    sizes = list((tensor.shape or ())[1:])
    if tensor.shape is not None and len(tensor.shape) == _WITHOUT_RECEIVER:
        return ["batch", *own]
    place = sizes.index(rows) if rows is not None and sizes.count(rows) == 1 else 0
    return ["batch", *own[:place], "receiver", *own[place:]]


def _fixed(tensor: Tensor, axes: list[str], axis: str) -> int | None:
    if tensor.shape is None or len(tensor.shape) != len(axes):
        return None
    size = tensor.shape[axes.index(axis)]
    return size if isinstance(size, int) else None


def has_any(name: str, words: tuple[str, ...]) -> bool:
    """Return whether the lower-cased name contains any of the words."""
    return any(word in name.lower() for word in words)


def guess_position(outputs: list[Tensor]) -> Guess:
    """Draft the contract's `position` section from the graph's outputs."""
    pairs = [tensor for tensor in outputs if _components(tensor) in {None, _PAIR}]
    named = [tensor for tensor in pairs if _named(tensor, _POSITION)]
    rest = [tensor for tensor in pairs if len(outputs) == 1 or not _named(tensor, _UNCERTAINTY)]
    chosen = next(iter([*named, *rest]), None)
    document: Document = {
        "output": chosen.name if chosen else None,
        "frame": None,
        "origin": None,
        "axes": None,
        "scale": [1, 1],
        "offset": [0, 0],
        "metres_per_degree": None,
    }
    questions = {
        "frame": (
            "the coordinates of the output: wgs84_deg (absolute degrees), delta_deg (degrees from position/origin) or "
            "enu_m (metres from position/origin). If targets were standardised in training, also set position/scale "
            "and offset"
        ),
        "axes": (
            "the order of the two numbers in the position output, such as [latitude, longitude] or, for enu_m, [east, "
            "north]"
        ),
    }
    which = (
        "which output is the position? It must hold both coordinates. If the network has a separate output for each, "
        "join them into one output of the shape [batch, 2], as with torch.cat([lat, lon], dim=1), and export it again. "
        "Likewise, convert a heat map or three coordinates in the graph"
    )
    return Guess(document, questions if chosen else questions | {"output": which})


def guess_uncertainty(outputs: list[Tensor], position: str | None) -> Guess:
    """Draft the contract's `uncertainty` section from the graph's outputs, ignoring the position output."""
    others = [tensor for tensor in outputs if tensor.name != position and len(outputs) > 1]
    named = [tensor for tensor in others if _named(tensor, _UNCERTAINTY)]
    # Exporters name outputs after their last operator, unless they are told otherwise.
    unnamed = [tensor for tensor in others if not _named(tensor, _CONFIDENCE) and (_components(tensor) or 1) <= _TRIPLE]
    chosen = next(iter(named or unnamed), None)
    if chosen is None:
        return Guess({"kind": "constant", "sigma_m": None}, {"sigma_m": CONSTANT_SIGMA})
    kind = next((kind for kind, words in _KINDS if _named(chosen, words)), None)
    questions = {
        "kind": (
            "what the output holds: sigma, variance, log_variance, cholesky [l11, l21, l22], sigma_rho [s1, s2, rho], "
            "or sigma_angle [s1, s2, angle] with uncertainty/angle_unit deg or rad"
        ),
        "unit": "set the unit to `m` or `deg`, unless the uncertainty has the unit and scale of the raw position",
        "axes": (
            "if you set a unit, also give the order of the axes: [east, north] (as for sigma_x, sigma_y) or [north, "
            "east]"
        ),
    }
    per_axis = _components(chosen) in {_PAIR, _TRIPLE}
    if not per_axis:
        questions["of"] = (
            "`axis` if the uncertainty is per axis, or `total` if it covers both axes together (each then gets half "
            "the variance)"
        )
    if not named:
        questions["output"] = (
            f"is {chosen.name} the uncertainty, and {position} the position? If no output is an uncertainty, give a "
            "constant one with --set uncertainty/sigma_m=METRES"
        )
    return Guess({"output": chosen.name, "kind": kind, "of": "axis" if per_axis else None}, questions)


def guess_confidence(outputs: list[Tensor]) -> Document | None:
    """Draft the contract's `confidence` section, or return None if no output looks like a confidence."""
    chosen = next((tensor for tensor in outputs if _named(tensor, _CONFIDENCE) and len(outputs) > 1), None)
    return {"output": chosen.name} if chosen else None


def _named(tensor: Tensor, words: tuple[str, ...]) -> bool:
    return has_any(tensor.name.replace(_REGRESSION, ""), words)


def _components(tensor: Tensor) -> int | None:
    size = tensor.shape[-1] if tensor.shape else None
    return size if isinstance(size, int) else None
