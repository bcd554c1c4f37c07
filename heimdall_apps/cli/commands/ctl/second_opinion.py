"""Run a version on production's golden recordings. This runs in a child process, because a model may crash or hang."""

from pathlib import Path

from heimdall.inference.model.session import Packing, SessionOptions
from worker.rollout.completion.golden_fixes import differences_of, fixes_beside, own_fixes
from worker.rollout.load.loading import open_model
from worker.runtime.child import Line, Tell


def work(order: Line, tell: Tell) -> None:
    """Tell how the fixes differ, for each golden recording that the models in both of the order's folders locate."""
    production, _ = own_fixes(Path(order["production"]))
    candidate, _ = open_model(Path(order["candidate"]), SessionOptions(packing=Packing.NONE))
    for found in filter(None, differences_of(fixes_beside(production, candidate))):
        tell({"distance_m": found.distance_m, "sigmas": found.sigmas})
