"""Tests of the inputs that `heimdall model golden` and `init` read."""

import base64
import json

import numpy as np
import onnx
import pytest
from typer.testing import CliRunner

from heimdall.inference.builtin import BUILTIN
from heimdall_apps.cli.main import app
from tests.support.models import SAMPLE_RATE, tone, write_model
from tests.support.upstream import UPSTREAM

RECEIVERS = ("--rx", "a=45.0,7.5", "--rx", "b=45.05,7.6", "--time", "2026-01-01T12:00:00Z")


def model_command(*arguments):
    """Run `heimdall model`."""
    return CliRunner().invoke(app, ["model", *map(str, arguments)])


def golden_vectors(model, *arguments):
    """Return the vectors that `golden` makes."""
    ran = model_command("golden", model, *arguments)
    assert ran.exit_code == 0, ran.output
    return json.loads(ran.stdout)["golden"]


@pytest.mark.slow
@pytest.mark.parametrize("factor", [1, 2], ids=["at the model's rate", "at twice that"])
def test_golden_combines_one_array_per_receiver(tmp_path, factor):
    """The vector is the job that `locate` would send."""
    iq = np.frombuffer(tone(n=2048, channels=2), "<c8").reshape(-1, 2)
    for name, channel in zip("ab", iq.T, strict=True):
        np.save(tmp_path / name, channel)
    files = (tmp_path / "a.npy", tmp_path / "b.npy")
    (vector,) = golden_vectors(write_model(tmp_path / "net.onnx"), *files, *RECEIVERS, "--rate", factor * SAMPLE_RATE)
    described, body = vector["sigmf"]["global"], base64.b64decode(vector["body"])
    assert (described["core:num_channels"], described["core:sample_rate"]) == (2, SAMPLE_RATE)
    assert body == iq.tobytes() if factor == 1 else len(body) == pytest.approx(iq.nbytes / 2, rel=0.1)


@pytest.mark.slow
@pytest.mark.parametrize("uses_times", [False, True])
def test_golden_doubts_a_rounded_start_only_if_the_model_uses_times_of_arrival(tmp_path, uses_times):
    """A network of levels does not care."""
    for name in "ab":
        np.save(tmp_path / name, np.frombuffer(tone(n=2048), "<c8"))
    model = BUILTIN if uses_times else write_model(tmp_path / "net.onnx")
    ran = model_command("golden", model, tmp_path / "a.npy", tmp_path / "b.npy", *RECEIVERS, "--rate", SAMPLE_RATE)
    assert ("looks rounded" in ran.stderr) == uses_times


@pytest.mark.slow
def test_golden_reads_a_table_of_arrivals(tmp_path):
    """Each transmission gives a vector."""
    (tmp_path / "rx.csv").write_text("name,latitude,longitude\na,45.0,7.5\nb,45.1,7.6\nc,45.0,7.7\nd,44.9,7.6\n")
    (tmp_path / "toa.csv").write_text("transmission,receiver,arrival_ns\n1,a,0\n1,b,11000\n1,c,0\n1,d,11000\n")
    table = ("--arrivals", tmp_path / "toa.csv", "--receivers", tmp_path / "rx.csv")
    (vector,) = golden_vectors(BUILTIN, *table, "--time-sigma", "1us")
    assert [receiver["id"] for receiver in vector["arrivals"]["receivers"]] == list("abcd")


@pytest.mark.slow
def test_golden_takes_a_part_of_a_recording_that_is_too_large(tmp_path):
    """The whole is refused, with the option that helps."""
    samples = np.frombuffer(tone(n=600_000), "<c8")
    samples.tofile(tmp_path / "long.cf32")
    given = (write_model(tmp_path / "net.onnx"), tmp_path / "long.cf32", "--rate", SAMPLE_RATE)
    assert "shorten it with --samples" in model_command("golden", *given).stderr
    (vector,) = golden_vectors(*given, "--start", 1, "--samples", 1024)
    assert base64.b64decode(vector["body"]) == samples[48_000:][:1024].tobytes()


def test_golden_names_the_file_that_it_was_given(tmp_path):
    """It must not ask for a SigMF file of the same name."""
    ran = model_command("golden", write_model(tmp_path / "net.onnx"), tmp_path / "gone.npy")
    assert (ran.exit_code, "gone.npy" in ran.stderr, "sigmf-meta" in ran.stderr) == (2, True, False)


def test_address_in_an_object_store_is_refused_with_the_forms_that_work():
    """It is not a file that is missing."""
    ran = model_command("check", "s3://models/net.onnx")
    assert (ran.exit_code, "models:/NAME" in ran.stderr, "no such file" in ran.stderr) == (2, True, False)


@pytest.mark.parametrize("name", UPSTREAM)
def test_preset_of_a_network_is_its_shipped_draft(tmp_path, request, name):
    """It gives what `--like` gives with the example's file, and cannot be combined with that option."""
    onnx.save(UPSTREAM[name]().graph, model := tmp_path / "net.onnx")
    like = ("--like", request.config.rootpath / f"examples/contracts/{name}.json")
    ran = model_command("init", model, "--preset", name)
    assert (ran.exit_code, ran.stdout) == (0, model_command("init", model, *like).stdout)
    assert "choose one" in model_command("init", model, "--preset", name, *like).stderr
