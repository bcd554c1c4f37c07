"""Run a version on production's golden recordings. This runs in a child process, because a model may crash or hang."""

from pathlib import Path

from heimdall.inference.model.session import SessionOptions
from worker.rollout.completion.golden_fixes import golden_differences
from worker.rollout.load.loading import open_model
from worker.runtime.child import Line, Tell


def work(order: Line, tell: Tell) -> None:
    """Tell how the fixes differ, for each golden recording that the models in both of the order's folders locate."""
    production, candidate = (open_model(Path(order[role]), SessionOptions())[0] for role in ("production", "candidate"))
    for found in filter(None, golden_differences(production, candidate)):
        tell({"distance_m": found.distance_m, "sigmas": found.sigmas})
