import time
from importlib.util import find_spec
from itertools import count, islice
from pathlib import Path
from random import Random

import pytest
from structlog.testing import capture_logs

from tests.fuzz import __main__ as fuzz
from tests.fuzz import limits, structured
from tests.fuzz.guided import hunt_all
from tests.fuzz.limits import Failure, attempt
from tests.fuzz.memory import MemorySession
from tests.fuzz.structured import Tally, run_inputs, run_structured
from tests.fuzz.target import TAKEN, Target
from tests.fuzz.test_settling import Settling


def target(run):
    """Wrap `run` in a fuzz target that generates trivial inputs."""
    return Target("broken", lambda _: b"x", lambda rng: rng.randbytes(8), run)


def crashes(data):
    """Raise an undocumented exception."""
    raise KeyError(data)


def burns(data):
    """Busy-loop for 20 seconds of CPU time, swallowing every `Exception`."""
    until = time.process_time() + 20
    while time.process_time() < until:
        try:
            sum(range(10_000))
        except Exception:
            continue
    return TAKEN


def swells(data):
    """Use far more memory than the input justifies."""
    assert bytearray(64 * 1024 * 1024)
    return TAKEN


@pytest.mark.parametrize(("run", "kind"), [(crashes, "crash"), (burns, "hang"), (swells, "memory")])
def test_fuzzer_detects_crashes_hangs_and_excessive_memory(run, kind, monkeypatch):
    """Each kind of parser failure is classified correctly and reported with the input that caused it."""
    monkeypatch.setattr(limits, "CPU_S", 0.05)
    failure = attempt(target(run), b"12345678", measure=kind == "memory")
    assert isinstance(failure, Failure)
    assert (failure.kind, failure.target, failure.data) == (kind, "broken", b"12345678")
    assert failure.message


def test_crash_is_reported_and_its_input_saved(monkeypatch, capsys, tmp_path):
    """A crash appears in the summary line, gives exit code 1, and has its input saved to the corpus."""
    monkeypatch.chdir(tmp_path)
    tally = Tally()
    tally.add(Failure("crash", "json", b"{", "KeyError: x (a.py:1)"))
    tally.add(TAKEN)
    assert fuzz._report({"json": tally}, {"json": 0}) == 1
    assert capsys.readouterr().out.splitlines()[-1] == "fuzz: targets=1 inputs=2 crashes=1 hangs=0"
    [kept] = (tmp_path / "tests/fuzz/corpus/json").iterdir()
    assert kept.read_bytes() == b"{"


def test_same_input_number_generates_the_same_fuzz_input():
    """The same input number always generates the same fuzz input."""
    for name in ("iq", "sigmf", "amqp"):
        assert structured.input_of(name, 7) == structured.input_of(name, 7)
        assert structured.input_of(name, 7) != structured.input_of(name, 8)


@pytest.mark.slow
def test_inputs_are_divided_among_processes():
    """With several fuzzing processes, every input is run exactly once."""
    tallies = run_structured(["iq", "control"], 301, 2)
    assert [tally.inputs for tally in tallies.values()] == [151, 150]
    assert all(tally.failures == [] for tally in tallies.values())
    assert tallies["iq"].verdicts == run_inputs("iq", islice(count(), 151)).verdicts


@pytest.mark.slow
def test_coverage_guided_fuzzer_runs_and_reports_its_input_count(tmp_path, monkeypatch):
    """A one-second coverage-guided run executes more than 100 inputs without a failure."""
    if find_spec("atheris") is None:
        pytest.skip("atheris has no wheel for this Python")
    monkeypatch.setenv("PYTHONPATH", str(Path.cwd()))
    monkeypatch.chdir(tmp_path)
    [result] = hunt_all(["iq"], seconds=1, at_once=1, seed=1).values()
    assert result.failure is None
    assert result.inputs > 100


class CarelessSession(MemorySession):
    """A deliberately faulty AMQP session that also acknowledges unfinished messages.

    It acknowledges every delivery tag up to the highest tag of any finished message.
    """

    def ack(self, messages, _failed=()):
        """Send one cumulative ack, which wrongly covers unfinished messages too."""
        tags = {message.delivery_tag for message in messages}
        if self.ledger.finish(tags) and not self.lost.is_set():
            self.broker.on_ack(self, max(tags), multiple=True)


class Careless(Settling):
    """A variant of the `Settling` state machine whose session acknowledges unfinished messages."""

    def __init__(self):
        super().__init__()
        self.broker.session.__class__ = CarelessSession


@pytest.mark.parametrize("machine", [Settling, Careless])
def test_state_machine_detects_premature_acknowledgement(machine):
    """The state machine's invariant fails if, and only if, the session acknowledges unfinished messages."""
    with capture_logs():
        line = machine()
        line.arrive(["cut", "sound", "expired", "sound"])  # Dead letters take longer, so the last ends first.
        line.deliver([], 1)
        line.loop.run_until_complete(line.batcher.drain())
        line.loop.run_until_complete(line._close())
    line.loop.close()
    if machine is Settling:
        line.nothing_is_settled_twice()
    else:
        with pytest.raises(AssertionError):
            line.nothing_is_settled_twice()


def test_input_generator_depends_only_on_its_seed():
    """Two generators with the same seed give the same inputs, so there is no other randomness."""
    assert [structured.TARGETS["json"].make(Random(s)) for s in range(50)] == [
        structured.TARGETS["json"].make(Random(s)) for s in range(50)
    ]
