"""Run chaos scenarios, each in a fresh environment."""

import time
import traceback
from collections.abc import Iterator, Sequence

from tests.chaos.report import Row, row
from tests.chaos.scenarios import SCENARIOS
from tests.chaos.site import Site
from tests.chaos.world import Scale, World, world


def run_all(site: Site, numbers: Sequence[int], scale: Scale) -> Iterator[Row]:
    """Run scenarios in sequence, yielding a report row for each."""
    for number in numbers:
        yield run_one(site, number, scale)


def run_one(site: Site, number: int, scale: Scale, broken: str = "") -> Row:
    """Run one scenario and return its report row. An exception in the scenario is recorded as its failure.

    Args:
        site: the shared servers.
        number: the scenario's number.
        scale: the size of the run.
        broken: name of a deliberate bug to inject into the workers, to check that it is detected.
    """
    scenario = SCENARIOS[number]
    began = time.monotonic()
    with world(site, scale, f"{number}-{int(began)}", broken) as environment:
        failure = _run(environment, number)
        logs = [w.process.log_text() for fleet in environment.fleets for w in fleet.workers] if failure else []
    result = row(number, scenario.name, scenario.expected, environment, time.monotonic() - began, failure)
    if failure:
        print("\n".join(log[-4000:] for log in logs))
    return result


def _run(environment: World, number: int) -> str:
    try:
        SCENARIOS[number].run(environment)
    except Exception as error:
        traceback.print_exc()
        return f"{type(error).__name__}: {error}".splitlines()[0]
    return ""
