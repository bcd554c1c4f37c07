"""Tests for the localisation code shared by the baseline script and the benchmarked frameworks."""

from pathlib import Path

import numpy as np
import orjson
import pytest

from bench.models import build, graph
from bench.recipe import RawJob, Recipe
from bench.workloads import WORKLOADS, Workload
from heimdall.inference.model.admission import Admission
from heimdall.inference.model.model import Model
from heimdall.inference.model.session import OnnxSession, SessionOptions
from heimdall.inference.parsing.reading import read_sigmf
from heimdall.wire.result import LocalizationResult, Timings


def jobs_of(workload: Workload, count: int) -> list[RawJob]:
    """Generate `count` jobs for a workload."""
    sigmf = workload.sigmf()
    return [RawJob(f"job-{n}", sigmf, body) for n, body in enumerate(workload.make_bodies(count))]


@pytest.fixture(params=["tiny", "network", "timing", "builtin"])
def workload(request: pytest.FixtureRequest) -> Workload:
    """Run the test for each workload: single receiver, seven receivers, and the time-of-arrival models."""
    return WORKLOADS[request.param]


@pytest.fixture
def recipe(workload: Workload, tmp_path: Path) -> Recipe:
    """Return a `Recipe` loaded with the workload's model."""
    return Recipe(workload.file or build(workload.plan, tmp_path, jobs_of(workload, 1)[0]))


def test_reply_conforms_to_the_result_schema(workload: Workload, recipe: Recipe) -> None:
    """A reply conforms to the result schema once the test has added the input digest and the timings."""
    for job, answer in zip(jobs_of(workload, 3), recipe.locate(jobs_of(workload, 3)), strict=True):
        document = orjson.loads(answer.result)
        document |= {"input_digest": "blake3:" + 64 * "0"}
        document |= {"inference_time_ms": 0, "timings_ms": dict.fromkeys(Timings.model_fields, 0)}
        result = LocalizationResult.model_validate(document)
        assert result.job_id == job.job_id
        assert [r.id for r in result.receivers_used] == [
            r["id"] for r in orjson.loads(job.sigmf)["global"]["heimdall:receivers"]
        ]


def test_moved_receivers_stay_within_the_model_tolerance(workload: Workload, recipe: Recipe) -> None:
    """Receivers that the benchmark displaces stay within the model's position tolerance, however long it runs."""
    admission, body = Admission(recipe.contract), bytes(workload.body_bytes)
    for number in range(0, 200_000, 7_992):
        admission.check(read_sigmf(workload.sigmf(number), body))


def test_completion_event_contains_the_result(workload: Workload, recipe: Recipe) -> None:
    """The completion event embeds the serialised result byte for byte."""
    answer = recipe.locate(jobs_of(workload, 1))[0]
    assert answer.result in answer.event
    assert orjson.loads(answer.event)["event"] == "localization.complete"


def test_batched_and_single_jobs_give_the_same_positions(workload: Workload, recipe: Recipe) -> None:
    """Positions do not depend on the batch, and differ between jobs."""
    jobs = jobs_of(workload, 4)
    together = [orjson.loads(answer.result)["position"] for answer in recipe.locate(jobs)]
    for job, position in zip(jobs, together, strict=True):
        alone = orjson.loads(recipe.locate([job])[0].result)["position"]
        assert alone == pytest.approx(position, abs=1e-5)
    assert len({position["latitude"] for position in together}) == 4


@pytest.mark.parametrize("workload", [WORKLOADS["tiny"], WORKLOADS["network"]])
def test_input_tensors_match_those_computed_by_the_worker(workload: Workload, tmp_path: Path) -> None:
    """The benchmarked frameworks compute the same features as the worker, so the comparison is fair."""
    [job] = jobs_of(workload, 1)
    path = build(workload.plan, tmp_path, job)
    session = OnnxSession(path, SessionOptions())
    model = Model.of(Recipe(path).contract, session)
    fed = model.plan.feed(model.features(model.item(read_sigmf(job.sigmf, job.body))))
    for name, tensor in Recipe(path).features([job]).items():
        np.testing.assert_allclose(tensor, fed[name], rtol=1e-6, atol=1e-6)


def test_benchmark_models_have_the_expected_sizes() -> None:
    """The heavy model exceeds 50 MB, ResNet-18 has 11.2 million weights, and all other models are under 1 MB."""
    built = {name: known.plan for name, known in WORKLOADS.items() if not (known.file or known.original)}
    del built["convnext"]
    sizes = {name: graph(plan).ByteSize() for name, plan in built.items()}
    assert sizes.pop("resnet") == pytest.approx(4 * 11.2e6, rel=0.01)
    assert sizes.pop("heavy") > 50e6
    assert max(sizes.values()) < 1e6
