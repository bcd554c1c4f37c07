"""Tests of the `--preset`, `--recording` and `--set` options of `heimdall model init`."""

import json
from itertools import permutations

import librosa
import numpy as np
import pytest

from heimdall.inference.contract.document import ModelContract
from heimdall.inference.model.graph import Tensor
from heimdall.numerics.signal.spectrogram.log_mel import LogMel
from heimdall_apps.cli.commands.model.init.draft import draft
from heimdall_apps.cli.commands.model.init.stated import Preset, Stated, parse_value
from heimdall_apps.cli.commands.model.inputs import NoSuchModel, read_recording
from tests.support.checkout import ROOT
from worker.rollout.onnx_file import OnnxFile

LIBRARIES = (Preset.LIBROSA, Preset.TORCHAUDIO)
SCENE = ROOT / "examples/scene.sigmf-meta"
RECORDING = read_recording(SCENE)[2]
ANSWERS = {
    "signal": "envelope",
    "position/axes": ["latitude", "longitude"],
    "uncertainty/kind": "sigma",
    "uncertainty/unit": "m",
    "uncertainty/axes": ["east", "north"],
}
TORCHAUDIO = {"n_fft": 400, "hop_length": 200, "pad_mode": "reflect", "htk": True, "norm": None}
"""The documented defaults of torchaudio, expressed as librosa arguments."""


def graph(*more, name="mel", shape=("batch", 14, 128, 9), outputs=("positions", "uncertainties")):
    """Describe a graph that takes one spectrogram per receiver and has two outputs of size 2."""
    return OnnxFile(
        [Tensor(name, "float32", shape), *more], [Tensor(output, "float32", (shape[0], 2)) for output in outputs]
    )


def contract_of(file, preset=Preset.LIBROSA, **values):
    """Return the contract drafted from a preset, the example recording, `ANSWERS` and `values`."""
    return ModelContract.model_validate(draft(file, None, Stated(preset, RECORDING, ANSWERS | values)).document)


@pytest.mark.parametrize("preset", LIBRARIES)
def test_contract_drafted_from_a_preset_has_at_most_ten_open_questions(preset):
    """A contract drafted from a preset has at most ten open questions.

    Adding a recording and five explicit values answers all of them except for the optional geographic area.
    """
    assert len(draft(graph(), None, Stated(preset)).document["card"]["open_questions"]) <= 10
    found = draft(graph(), None, Stated(preset, RECORDING, ANSWERS))
    assert (found.missing, list(found.unsure)) == ({}, ["area"])


@pytest.mark.filterwarnings("ignore:Empty filters")
@pytest.mark.parametrize(
    ("preset", "values", "of_mel", "of_db"),
    [
        (Preset.LIBROSA, {}, {}, {}),
        (Preset.LIBROSA, {"n_fft": 256, "peak/subtract": True}, {"n_fft": 256}, {"ref": np.max}),
        (Preset.TORCHAUDIO, {}, TORCHAUDIO, {"top_db": None}),
        (Preset.TORCHAUDIO, {"n_fft": 1024}, TORCHAUDIO | {"n_fft": 1024, "hop_length": 512}, {"top_db": None}),
    ],
)
def test_each_preset_reproduces_the_spectrogram_of_its_library(preset, values, of_mel, of_db):
    """Each preset reproduces its library's spectrogram, without padding even at the minimum job length."""
    contract = contract_of(graph(), preset, **values)
    noise = np.random.default_rng(3).normal(size=(2, contract.required_samples, 2)) @ [1, 1j]
    iq = (noise * [[0.3], [0.001]]).astype(np.complex64)
    power = [librosa.feature.melspectrogram(y=np.abs(channel), sr=48_000, **of_mel) for channel in iq]
    expected = [librosa.power_to_db(spectrogram, **of_db) for spectrogram in power]
    np.testing.assert_allclose(LogMel(contract.inputs["mel"].spec)(iq), expected, atol=0.01)


@pytest.mark.parametrize(("earlier", "preset"), list(permutations(LIBRARIES)))
def test_preset_replaces_all_spectrogram_settings_of_a_template(earlier, preset):
    """A preset replaces all spectrogram settings of the template contract given with `--like`.

    These include the hop, the clamp and the minimum length.
    """
    like = draft(graph(), None, Stated(earlier, RECORDING, ANSWERS)).document
    assert ModelContract.model_validate(draft(graph(), like, Stated(preset)).document) == contract_of(graph(), preset)


def test_recording_provides_the_sample_rate_and_receiver_order():
    """The draft takes the sample rate and the order of the receivers from the example recording.

    The order matters because a model that is not given receiver positions can identify receivers only by their row.
    """
    contract = contract_of(graph())
    named = json.loads(SCENE.read_text())["global"]["heimdall:receivers"]
    assert [slot.id for slot in contract.receivers.slots] == [receiver["id"] for receiver in named]
    assert (contract.sample_rate, contract.receivers.min_present) == (48_000, 14)


def columns(*names):
    """Return the `--set` value that names the columns of an input."""
    return {"columns": [{"name": name} for name in names]}


@pytest.mark.parametrize(
    ("file", "values", "has_slots", "questions"),
    [
        (graph(name="power", shape=("batch", 14, 1)), {}, True, []),
        (graph(name="power", shape=("batch", "receivers", 1)), {}, True, []),
        (graph(name="table", shape=("batch", 14, 2)), columns("rssi_dbm", "snr_db"), True, []),
        (graph(name="table", shape=("batch", 14, 3)), {}, True, ["receivers/slots"]),
        (graph(Tensor("ids", "int64", ("batch", 14))), {"table": "row"}, True, []),
        (graph(name="table", shape=("batch", 14, 3)), columns("rssi_dbm", "lat", "lon"), False, []),
        (graph(Tensor("ids", "int64", ("batch", 14))), {"table": {"a": 0}}, False, []),
        (graph(Tensor("positions", "float32", ("batch", 14, 3))), {}, False, []),
        (graph(), {"receivers/set/max": 14}, False, ["receivers/set"]),
    ],
)
def test_slots_are_drafted_unless_the_inputs_identify_the_receivers(file, values, has_slots, questions):
    """A network without receiver positions or ids gets slots. The draft asks if it cannot know, and obeys `--set`."""
    found = draft(file, None, Stated(recording=RECORDING, values=values))
    receivers = found.document["receivers"]
    assert (len(receivers.get("slots", ())), "set" in receivers) == ((14, False) if has_slots else (0, True))
    assert [place for place in found.missing | found.unsure if place.startswith("receivers/s")] == questions


def test_draft_explains_why_a_recording_of_other_receivers_gives_no_slots():
    """If the recording does not have one receiver per row, the draft says so, and what can go wrong without slots."""
    found = draft(graph(shape=("batch", 16, 128, 9)), None, Stated(recording=RECORDING))
    assert "slots" not in found.document["receivers"]
    assert found.unsure["receivers/set"].startswith("the recording's metadata names 14 receivers")


def test_draft_asks_for_padding_if_receivers_may_be_missing():
    """The draft asks how to pad the input if some receivers may be missing.

    Receivers may be missing if the model has a mask input, or if `min_present` is less than its number of receiver
    rows.
    """
    fewer = draft(graph(), None, Stated(Preset.LIBROSA, values={"receivers/min_present": 2}))
    masked = draft(graph(Tensor("mask", "bool", ("batch", 14))), None, Stated(Preset.LIBROSA))
    assert "inputs/mel/receiver_padding" in fewer.missing
    assert {"inputs/mel/receiver_padding", "receivers/min_present"} <= set(masked.missing)


def test_contract_can_be_drafted_for_a_default_pytorch_export():
    """A contract can be drafted for a model exported with PyTorch's default settings.

    Such a model has a fixed batch size. Its outputs have generic names, so their roles are guessed from their order.
    """
    contract = contract_of(graph(name="x", shape=(1, 14, 128, 9), outputs=("add", "mul")))
    assert (contract.max_batch, contract.position.output, contract.uncertainty.output) == (1, "add", "mul")
    assert "uncertainty/output" in contract.card["open_questions"]


def test_explicit_value_overrides_a_derived_value():
    """`--set` overrides preset and recording, even for an input whose name contains a slash."""
    values = {"hop": 100, "min_samples": 999, "inputs/a/mel/sample_rate": 16_000}
    values |= {"position/frame": "delta_deg", "position/origin/latitude": 45, "position/origin/longitude": 7}
    contract = contract_of(graph(name="a/mel"), Preset.TORCHAUDIO, **values)
    mel = contract.inputs["a/mel"]
    assert (mel.hop, mel.sample_rate, mel.spec.fmax_hz, contract.min_samples) == (100, 16_000, 8000, 999)
    assert (contract.position.frame, contract.position.origin.longitude) == ("delta_deg", 7)


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("a=512", 512),
        ("a = htk", "htk"),
        ("a=east,north", ["east", "north"]),
        ("a=[east, north]", ["east", "north"]),
        ("a=-7,44.6", [-7, 44.6]),
        ('a={"kind": "fixed", "std": 2}', {"kind": "fixed", "std": 2}),
        ("a=null", None),
    ],
)
def test_values_of_the_set_option_need_no_quotes_or_brackets(text, value):
    """In a value given with `--set`, strings need no quotes and lists need no brackets."""
    assert parse_value(text) == ("a", value)


def test_a_preset_needs_a_spectrogram():
    """Using a preset on a model without a spectrogram input is an error."""
    with pytest.raises(NoSuchModel, match="no input that looks like a spectrogram"):
        draft(graph(name="features", shape=("batch", 8, 3)), None, Stated(Preset.LIBROSA))


RAW_IQ = {"level": "dbfs", "place": "start", "scale": 1, "position/axes": ["latitude", "longitude"]}


@pytest.mark.parametrize(
    ("length", "values", "min_samples"),
    [(2000, {}, 2000), (48, {}, 48), ("n", {"length": 4096}, 4096), (2000, {"min_samples": 600, "pad": "edge"}, 600)],
)
def test_min_samples_fills_an_input_of_iq_unless_it_is_stated(length, values, min_samples):
    """A shorter job is then refused instead of padded, so the draft need not ask how to pad."""
    file = graph(name="x", shape=("batch", 14, 2, length), outputs=["xy"])
    found = draft(file, None, Stated(None, RECORDING, RAW_IQ | {"uncertainty/sigma_m": 30} | values))
    assert (found.missing, ModelContract.model_validate(found.document).min_samples) == ({}, min_samples)


def test_min_samples_fills_the_longest_input():
    """The spectrogram needs 4,096 samples."""
    file = graph(Tensor("iq", "float32", ("batch", 14, 2, 5000)))
    assert contract_of(file, place="start", scale=1).min_samples == 5000


@pytest.mark.parametrize(
    ("outputs", "values", "section"),
    [
        (["xy", "velocity"], {"sigma_m": 30}, {"kind": "constant", "sigma_m": 30}),
        (["xy", "velocity"], {"kind": "constant"}, {"kind": "constant", "sigma_m": None}),
        (["xy", "score"], {"kind": "sigma", "output": "score"}, {"kind": "sigma", "output": "score"}),
    ],
)
def test_set_switches_between_an_output_and_a_constant_uncertainty(outputs, values, section):
    """Neither fields nor questions of the other kind are left over."""
    stated = Stated(values={f"uncertainty/{key}": value for key, value in values.items()})
    found = draft(graph(outputs=outputs), None, stated)
    assert found.document["uncertainty"] == section
    asked = [place for place in found.document["card"]["open_questions"] if place.startswith("uncertainty")]
    assert asked == [f"uncertainty/{key}" for key, value in section.items() if value is None]


def test_constant_uncertainty_of_a_template_is_taken_over():
    """That holds for a graph without an uncertainty of its own."""
    section, file = {"kind": "constant", "sigma_m": 30}, graph()
    without = OnnxFile(file.inputs, file.outputs[:1])
    assert draft(without, {"uncertainty": section}).document["uncertainty"] == section
