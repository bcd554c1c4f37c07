"""Apply `--preset`, `--recording` and `--set` to a draft contract, and derive the values that they imply."""

from collections.abc import Iterator, Mapping
from copy import deepcopy
from dataclasses import dataclass, field
from enum import StrEnum
from functools import partial
from pathlib import Path
from typing import Any, Final

import orjson

from heimdall.inference.contract.document import OUTPUT_FIELDS, ModelContract
from heimdall.inference.contract.inputs import LogMelInput
from heimdall.inference.parsing.recording import JobDataset
from heimdall_apps.cli.commands.model.init.guesses import CONSTANT_SIGMA, Document, Questions
from heimdall_apps.cli.commands.model.init.known_values import value_at
from heimdall_apps.cli.commands.model.init.slots import draft_slots
from heimdall_apps.cli.commands.model.inputs import NoSuchModel


class Preset(StrEnum):
    """Values of `--preset`: how the model was trained.

    That is a library whose default mel spectrogram was computed for each receiver, or one of the networks of
    github.com/fulgidus/heimdall.
    """

    LIBROSA = "librosa"
    TORCHAUDIO = "torchaudio"
    LOCALIZATION_NET = "localization_net"
    HEIMDALL_NET = "heimdall_net"
    TRIANGULATION_MODEL = "triangulation_model"

    @property
    def template(self) -> Path | None:
        """The draft of a network's contract, which acts as `--like` does. None for a library."""
        return None if self in _PRESETS else Path(__file__).with_name("presets") / f"{self}.json"


_COMMON_DEFAULTS: Final = {
    "window": "hann",
    "sides": "one",
    "fmin": 0,
    "fmax": None,
    "power_scale": "none",
    "floor": {"kind": "clamp", "value": 1e-10},
    "log": "db",
    "normalise": {"kind": "none"},
}
_PRESETS: Final[dict[Preset, Document]] = {
    # feature.melspectrogram and power_to_db, from librosa 0.10 on.
    Preset.LIBROSA: _COMMON_DEFAULTS
    | {"n_fft": 2048, "hop": 512, "boundary": "centre_zeros", "mel_scale": "slaney", "filter_norm": "slaney"}
    | {"peak": {"of": "receiver", "top_db": 80, "subtract": False}},
    # transforms.MelSpectrogram and AmplitudeToDB. Its hop is half of n_fft, whatever that is.
    Preset.TORCHAUDIO: _COMMON_DEFAULTS
    | {"n_fft": 400, "boundary": "centre_reflect", "mel_scale": "htk", "filter_norm": "none", "peak": None},
}


@dataclass(frozen=True, slots=True)
class Stated:
    """Facts about the model's training that the user gave on the command line.

    Attributes:
        recording: a recording representative of the training data.
        values: contract values keyed by JSON path. The path of an input's field may omit `inputs/NAME/`.
        network: the preset of a network, once its template has been taken as the draft's start.
    """

    preset: Preset | None = None
    recording: JobDataset | None = None
    values: Mapping[str, Any] = field(default_factory=dict)
    network: Preset | None = None


def parse_value(text: str) -> tuple[str, Any]:
    """Parse a `--set` argument into a JSON path and a value.

    The value may be JSON, a bare word, or a comma-separated list.
    """
    place, _, value = (part.strip() for part in text.partition("="))
    if not place or not value:
        raise NoSuchModel(f"--set {text!r}: it must be PATH=VALUE, such as n_fft=512")
    return place, _parsed(value)


def _parsed(text: str) -> Any:
    try:
        return orjson.loads(text)
    except orjson.JSONDecodeError:
        return [_parsed(part.strip()) for part in text.strip("[]").split(",")] if "," in text else text


def apply_stated(document: Document, questions: Questions, stated: Stated) -> None:
    """Write values from the command line into a draft model contract.

    The draft's questions for the user are removed where these values answer them or make them irrelevant.

    Raises:
        NoSuchModel: the preset or a value matches no field of the draft.
    """
    features = {f"inputs/{name}": str(bound.get("feature")) for name, bound in document["inputs"].items()}
    mels = [place for place, feature in features.items() if feature == "log_mel"]
    if stated.preset and not mels:
        raise NoSuchModel(f"--preset {stated.preset}: the model has no input that looks like a spectrogram")

    def answer(place: str, value: Any) -> None:
        _put(document, place, deepcopy(value))
        for asked in [asked for asked in questions if f"{asked}/".startswith(f"{place}/")]:
            del questions[asked]

    for mel in mels if stated.preset else ():  # These follow from the preset below, even if `--like` has given others.
        questions.setdefault(f"{mel}/hop", "samples from one frame to the next")
        if value_at(document, f"{mel}/frames"):
            questions.setdefault("min_samples", "minimum number of samples per receiver")
    for place, value in (
        *(_of_preset(document, mels, stated.preset) if stated.preset else ()),
        *([("sample_rate", stated.recording.sample_rate)] if stated.recording else ()),
        *((place, value) for key, value in stated.values.items() for place in _places(document, features, key)),
    ):
        answer(place, value)
    _choose_receivers(document, questions, stated)
    _choose_uncertainty(document, questions, stated)
    for place, columns in _repeating_columns(document, features, stated.network):
        answer(place, columns)
    for place, value in _implied(document, features, stated.preset):
        if place in questions and value is not None:
            answer(place, value)


def _choose_receivers(document: Document, questions: Questions, stated: Stated) -> None:
    """Draft slots unless `--set` chooses a set of receivers, and remove the set if there are slots."""
    if stated.recording and not any(key == "receivers" or key.startswith("receivers/set") for key in stated.values):
        draft_slots(document, questions, stated.recording.receivers)
    if value_at(document, "receivers/slots"):
        document["receivers"].pop("set", None)
        for place in ("receivers/set", "receivers/set/max"):
            questions.pop(place, None)


def _choose_uncertainty(document: Document, questions: Questions, stated: Stated) -> None:
    """Remove the drafted fields that the chosen kind of uncertainty does not use. Stating `sigma_m` chooses a kind."""
    section = document["uncertainty"]
    if not isinstance(section, dict) or "uncertainty" in stated.values:
        return
    if "uncertainty/sigma_m" in stated.values and "uncertainty/kind" not in stated.values:
        section["kind"] = "constant"
    is_constant = section.get("kind") == "constant"
    for name in OUTPUT_FIELDS if is_constant else ("sigma_m",):
        if f"uncertainty/{name}" not in stated.values:
            section.pop(name, None)
            questions.pop(f"uncertainty/{name}", None)
    if is_constant:
        questions.pop("uncertainty/kind", None)
        if section.setdefault("sigma_m", None) is None:
            questions["uncertainty/sigma_m"] = CONSTANT_SIGMA


def _repeating_columns(
    document: Document, features: Mapping[str, str], network: Preset | None
) -> Iterator[tuple[str, list[Document]]]:
    """Yield the columns of the network that scales the receivers' positions as it does its target, once known."""
    if network is not Preset.TRIANGULATION_MODEL:
        return
    known = partial(value_at, document)
    repeated = {
        f"{known(f'position/axes/{axis}')}_m": {key: known(f"position/{key}/{axis}") for key in ("offset", "scale")}
        for axis in range(2)
    } | {"signal_present": {"threshold_db": known("measurement/signal_above_db")}}
    for place in (f"{place}/columns" for place, feature in features.items() if feature == "receiver_features"):
        filled = [
            column | {key: value for key, value in repeated.get(column["name"], {}).items() if column.get(key) is None}
            for column in known(place) or ()
        ]
        if filled and not any(None in column.values() for column in filled):
            yield place, filled


def _of_preset(document: Document, mels: list[str], preset: Preset) -> Iterator[tuple[str, Any]]:
    yield "level", "dbfs"
    for mel in mels:
        yield from ((f"{mel}/{key}", value) for key, value in _PRESETS[preset].items())
        yield f"{mel}/axes", value_at(document, f"{mel}/axes")  # Both libraries put the frames after the bands.
        if value_at(document, f"{mel}/frames"):
            yield from ((f"{mel}/frames/place", "start"), (f"{mel}/frames/pad", "zeros"))


def _places(document: Document, features: Mapping[str, str], key: str) -> list[str]:
    """Expand a `--set` key to full JSON paths. A plain field name matches that field in every model input."""
    first = key.partition("/")[0]
    if first in ModelContract.model_fields:
        return [key]
    if places := [
        f"{place}/{key}"
        for place, feature in features.items()
        if first in (LogMelInput.model_fields if feature == "log_mel" else value_at(document, place))
    ]:
        return places
    raise NoSuchModel(
        f"--set {key}: no input has a field of this name. For a field elsewhere in the contract, give its full path, "
        "such as uncertainty/unit"
    )


def _implied(document: Document, features: Mapping[str, str], preset: Preset | None) -> Iterator[tuple[str, Any]]:
    """Derive further fields of a draft model contract from those already set, and yield (JSON path, value) pairs.

    The value is None if it cannot be derived. The caller must write each value into the draft before requesting the
    next, because later values depend on earlier ones.
    """
    known = partial(value_at, document)
    slots, masked = known("receivers/slots"), "receiver_mask" in features.values()
    rows = len(slots) if isinstance(slots, list) else known("receivers/set/max")
    yield "receivers/min_present", None if masked else rows  # Without a mask, the graph cannot tell an empty row.
    if known("position/origin") is None and known("position/axes/0") in ("latitude", "longitude"):
        yield "position/frame", "wgs84_deg"
    for mel in (place for place, feature in features.items() if feature == "log_mel"):
        yield f"{mel}/sample_rate", known("sample_rate")
        yield f"{mel}/receiver_padding", "fill" if rows and known("receivers/min_present") == rows else None
        if preset and isinstance(n_fft := known(f"{mel}/n_fft"), int):
            yield f"{mel}/hop", n_fft // 2
    # Shorter jobs are refused, because training may never have seen padding.
    filling = {place: _filling_samples(known(place), preset) for place in features}
    yield "min_samples", max(filling.values(), default=0) or None
    for place, samples in filling.items():
        is_never_padded = isinstance(least := known("min_samples"), int) and 0 < samples <= least
        yield f"{place}/pad", "zeros" if is_never_padded else None


def _filling_samples(bound: Any, preset: Preset | None) -> int:
    """Return the number of samples per receiver that fill a drafted input, or 0 if that is unknown or any.

    A spectrogram counts only with a preset. Other training code may well pad, as that of the example contracts does.
    """
    match bound:
        case {"feature": "iq", "length": int(length)}:
            return length
        case {"n_fft": int(n_fft), "hop": int(hop), "frames": {"count": int(count)}} if preset:
            uncentred = n_fft if bound.get("boundary") == "none" else 0
            return max(n_fft, (count - 1) * hop + uncentred)
        case {"n_fft": int(n_fft)} if preset:
            return n_fft
        case _:
            return 0


def _put(document: Document, place: str, value: Any) -> None:
    parent, _, key = place.rpartition("/")
    if value_at(document, parent) is None:
        _put(document, parent, {})
    holder = value_at(document, parent)
    if not isinstance(holder, dict):
        raise NoSuchModel(f"--set {place}: {parent} has no fields that can be set separately: set it as a whole")
    holder[key] = value
