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
    """A target with inputs of a fixed length."""
    return Target("broken", lambda _: b"x", lambda rng: rng.randbytes(8), run)


def crashes(data):
    """Raise an undocumented exception."""
    raise KeyError(data)


def burns(data):
    """Use processor time without end, and catch every exception."""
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
def test_a_broken_reader_is_found(run, kind, monkeypatch):
    """Exceptions, hangs and excessive memory are reported as such, with the input."""
    monkeypatch.setattr(limits, "CPU_S", 0.05)
    failure = attempt(target(run), b"12345678", measure=kind == "memory")
    assert isinstance(failure, Failure)
    assert (failure.kind, failure.target, failure.data) == (kind, "broken", b"12345678")
    assert failure.message


def test_a_crash_is_reported_and_kept(monkeypatch, capsys, tmp_path):
    """The last line counts the crash, the exit code is 1, and its input is saved."""
    monkeypatch.chdir(tmp_path)
    tally = Tally()
    tally.add(Failure("crash", "json", b"{", "KeyError: x (a.py:1)"))
    tally.add(TAKEN)
    assert fuzz._report({"json": tally}, {"json": 0}) == 1
    assert capsys.readouterr().out.splitlines()[-1] == "fuzz: targets=1 inputs=2 crashes=1 hangs=0"
    [kept] = (tmp_path / "tests/fuzz/corpus/json").iterdir()
    assert kept.read_bytes() == b"{"


def test_numbered_inputs_are_the_same_everywhere():
    """A number always gives the same input."""
    for name in ("iq", "sigmf", "amqp"):
        assert structured.input_of(name, 7) == structured.input_of(name, 7)
        assert structured.input_of(name, 7) != structured.input_of(name, 8)


@pytest.mark.slow
def test_processes_share_the_inputs():
    """Every input is run once, by any of the processes."""
    tallies = run_structured(["iq", "control"], 301, 2)
    assert [tally.inputs for tally in tallies.values()] == [151, 150]
    assert all(tally.failures == [] for tally in tallies.values())
    assert tallies["iq"].verdicts == run_inputs("iq", islice(count(), 151)).verdicts


@pytest.mark.slow
def test_coverage_leads_to_inputs(tmp_path, monkeypatch):
    """A coverage-guided run has its own process, which reports the number of inputs."""
    if find_spec("atheris") is None:
        pytest.skip("atheris has no wheel for this Python")
    monkeypatch.setenv("PYTHONPATH", str(Path.cwd()))
    monkeypatch.chdir(tmp_path)
    [found] = hunt_all(["iq"], seconds=1, at_once=1, seed=1).values()
    assert found.failure is None
    assert found.inputs > 100


class CarelessSession(MemorySession):
    """Acknowledges up to the highest finished tag, even if lower ones are not finished."""

    def ack(self, messages):
        """Acknowledge with one frame."""
        tags = {message.delivery_tag for message in messages}
        if self.ledger.finish(tags) and not self.lost.is_set():
            self.broker.on_ack(self, max(tags), multiple=True)


class Careless(Settling):
    """The same state machine with a session that acknowledges too much."""

    def __init__(self):
        super().__init__()
        self.broker.session.__class__ = CarelessSession


@pytest.mark.parametrize("machine", [Settling, Careless])
def test_a_careless_acknowledgement_is_found(machine):
    """Proves that the state machine can fail, by a session that acknowledges unfinished messages."""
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


def test_generators_draw_from_their_argument_alone():
    """Two generators with the same seed give the same inputs, so there is no other randomness."""
    assert [structured.TARGETS["json"].make(Random(s)) for s in range(50)] == [
        structured.TARGETS["json"].make(Random(s)) for s in range(50)
    ]
