"""Tests that objects which 0.6.0 pickled still work, although their classes have gained fields."""

import copy
import pickle
from dataclasses import replace

import heimdall
from heimdall.wire.problems import Problem
from tests.promises.answers import CORPUS

LOADED = heimdall.load(CORPUS / "scene.sigmf-meta")


def without(value, *names):
    """Pickle and unpickle an object that lacks some fields, as one of an earlier release does."""
    older = copy.copy(value)
    for name in names:
        object.__delattr__(older, name)
    return pickle.loads(pickle.dumps(older))


def test_results_and_problems_get_the_defaults_of_newer_fields():
    """An unpickled result equals today's, and gives the same table row."""
    result = heimdall.locate(LOADED)
    assert (without(result, "pooled"), without(result, "pooled").row()) == (result, result.row())
    problem = Problem.model_construct(code="expired")
    assert without(problem, "model_version", "inference_time_ms", "timestamp") == problem


def test_transmission_gets_the_defaults_of_newer_fields():
    """The stored fields are kept, and the transmission can be located."""
    older = without(heimdall.Transmission("first", LOADED.capture, source="van"), "assumed", "pooled", "has_moved")
    assert (older.source, older.pooled, older.has_moved) == ("van", None, False)
    assert heimdall.locate(older).position == heimdall.locate(LOADED).position


def test_loaded_recording_gets_the_defaults_of_newer_fields():
    """A frozen dataclass is pickled as the list of its values, of which 0.6.0 had five."""
    older = heimdall.Loaded.__new__(heimdall.Loaded)
    older.__setstate__(["scene", LOADED.capture, ("a note",), (), 2.5])
    assert (older.notes, older.start_s, replace(older, name="other").assumed) == (("a note",), 2.5, None)
