"""The child process that talks to the registry; see `worker.rollout.registry.process`."""

import gc
import json
import os
import sys
from dataclasses import asdict
from pathlib import Path
from typing import Any

from heimdall.errors import ModelRejected
from worker.child import die_with
from worker.errors import Unavailable
from worker.rollout.plan import VersionRecord
from worker.rollout.registry.client import Registry


def main() -> None:
    """Read settings from the first line of standard input, then a request per line; write a response for each.

    An empty response comes first, once MLflow is imported: that time does not count as the registry's.
    """
    answers = os.fdopen(os.dup(1), "w")
    os.dup2(2, 1)  # Keep output of libraries apart from the responses.
    settings = json.loads(sys.stdin.readline())
    die_with(settings["parent"])
    registry = Registry(settings["tracking_uri"], settings["name"])
    gc.disable()  # Imported objects are never freed, and MLflow has hundreds of thousands.
    registry.prepare()
    gc.freeze()
    gc.enable()
    print("{}", file=answers, flush=True)
    for line in sys.stdin:
        json.dump(_answer(registry, json.loads(line)), answers)
        answers.write("\n")
        answers.flush()


def _answer(registry: Registry, question: dict[str, Any]) -> dict[str, Any]:
    arguments = question["arguments"]
    try:
        match question["call"]:
            case "view":
                return {"answer": asdict(registry.view())}
            case "find":
                return {"answer": asdict(registry.find(**arguments))}
            case "fetch":
                registry.fetch(VersionRecord(**arguments["record"]), Path(arguments["directory"]))
            case "mark_failed":
                registry.mark_failed(**arguments)
    except ModelRejected as error:
        return {"rejected": error.reason}
    except Unavailable as error:
        return {"unavailable": str(error)}
    return {"answer": None}


if __name__ == "__main__":
    main()
