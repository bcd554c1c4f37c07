"""Tests of the runner that the worker and `--local` share: how it plans runs, and how it isolates a faulty item."""

import numpy as np
import pytest

from heimdall.errors.jobs import InferenceFailed, NonFiniteIq
from heimdall.inference.fixes import RawOutput
from heimdall.inference.run_plan import RunLimits, needed_bytes, plan_runs
from heimdall.inference.runner import compute
from heimdall.inference.runs import Run
from tests.support.graphs import Shape, load, tone
from tests.support.incoming_messages import sigmf_message
from tests.support.runs import admitted

QUIET, LOUD = 1e-3, 1000.0
AMPLE = RunLimits(items=100, iq_count=1 << 30, memory_bytes=1 << 30)


@pytest.fixture(scope="module")
def version(tmp_path_factory):
    """A model whose graph fails on any batch with a loud recording."""
    return load(tmp_path_factory.mktemp("model"), Shape(fails_above=0.0))


def items_with(version, *amplitudes):
    """Return one item for each amplitude. All their jobs have the same id."""
    messages = [sigmf_message(1, body=tone(0, amplitude=amplitude), message_id="same") for amplitude in amplitudes]
    return [job.items[0] for job in admitted(version, *messages)]


def test_each_limit_divides_the_items_into_runs(version):
    """An item that exceeds a limit by itself still gets a run."""
    items = items_with(version, *[QUIET] * 5)

    def sizes(**limit):
        return [len(run) for run in plan_runs(version.model, items, AMPLE._replace(**limit))]

    assert sizes() == [5]
    assert sizes(items=2) == [2, 2, 1]
    assert sizes(iq_count=3 * items[0].iq_count) == [3, 2]
    assert sizes(memory_bytes=needed_bytes(version.model, items[:1])) == sizes(iq_count=1) == [1] * 5


def test_faulty_item_is_found_by_bisection_and_fails_alone(version, monkeypatch):
    """The other items get the outputs that they get without it."""
    sizes, compute_run = [], Run.compute
    monkeypatch.setattr(Run, "compute", lambda run: sizes.append(len(run.items)) or compute_run(run))
    amplitudes = [QUIET * (1 + index / 10) for index in range(7)]
    items = items_with(version, *amplitudes[:2], LOUD, *amplitudes[2:])
    compute(version.model, items)
    assert sizes == [8, 4, 2, 2, 1, 1, 4]
    assert isinstance(items[2].output, InferenceFailed)
    sound = items_with(version, *amplitudes)
    compute(version.model, sound)
    found, expected = ([item.output.row["position"] for item in each] for each in (items[:2] + items[3:], sound))
    np.testing.assert_array_equal(found, expected)
    assert all(item.times.inference > 0 for item in items)


@pytest.mark.parametrize(
    ("amplitudes", "kinds"), [((np.nan, QUIET), [NonFiniteIq, RawOutput]), ((np.nan,), [NonFiniteIq])]
)
def test_item_without_features_keeps_its_error_and_does_not_reach_the_model(version, amplitudes, kinds):
    """If no item is left, the model is not called."""
    items = items_with(version, *amplitudes)
    compute(version.model, items)
    assert [type(item.output) for item in items] == kinds
    assert items[0].times.inference == 0
