"""Run the programs of README.md as written, and those that earlier releases had there."""

import json
import re
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest

from tests.support.checkout import ROOT
from tests.support.pages import Block, Terminal, blocks
from tests.support.station import Station

pytestmark = pytest.mark.slow

PIPELINE, OWN_CLIENT, OPERATOR = blocks("README.md")
(WORKER,) = blocks("docs/deployment.md")
CLIENT, LOOK_UP, RELOAD = (
    Block(name, False, "python", (ROOT / f"examples/own_clients/{name}.py").read_text(encoding="utf-8"))
    for name in ("job", "look_up", "reload")
)
SWAP = OPERATOR._replace(text=OPERATOR.text.splitlines()[0])
RESULT = Block("result", False, "sh", 'heimdall result --json --wait 60 "$(tail -n 1 pipeline.log)"')
# `LOOK_UP` reads the job that the client's program of earlier releases sent.
NAMED_JOB = OWN_CLIENT._replace(text=OWN_CLIENT.text.replace("locate(scene)", 'locate(scene, job_id="scene-1")'))
(SHOWN,) = re.findall(r"```json\n(.*?)```", (ROOT / "README.md").read_text(encoding="utf-8"), re.DOTALL)


def test_readme_commands_get_a_reply_from_a_worker_and_swap_its_model(own_station: Station, tmp_path: Path) -> None:
    """The programs produce the example reply of README.md, on a worker that is started as the manual says.

    The test only replaces the server addresses and skips the installation step.
    """
    terminal = Terminal(own_station, tmp_path)
    overrides = {name: terminal.environment[name] for name in ("HEIMDALL_AMQP_URL", "HEIMDALL_REDIS_URL")}
    overrides["HEIMDALL_MLFLOW_TRACKING_URI"] = f"sqlite:///{tmp_path}/empty.db"
    overrides["HEIMDALL_CONTROL_USERS"] = urlsplit(own_station.amqp_url).username
    install, *lines, serve = WORKER.text.splitlines()
    assert install.startswith("pip install")
    assert set(re.findall(r"(HEIMDALL_\w+)=", WORKER.text)) == set(overrides)
    terminal.environment |= overrides | {"HEIMDALL_HTTP_PORT": "0"}
    code, output = terminal.run(
        WORKER._replace(text="\n".join(line for line in lines if not line.startswith("export")))
    )
    assert code == 0, output
    programs = (PIPELINE, RESULT, OWN_CLIENT, NAMED_JOB, CLIENT, LOOK_UP, RELOAD, OPERATOR, CLIENT, SWAP, CLIENT)
    ran = []

    def use(log: str) -> bool:
        if "consumer.started" in log:
            ran.extend(terminal.run(block) for block in programs)
        return bool(ran)

    code, log = terminal.run(WORKER._replace(text=serve, endless=True), use)
    assert [code, *(code for code, _ in ran)] == [0] * (1 + len(programs)), (ran, log)
    outputs = [output for _, output in ran]
    _, published, printed, named, before, stored, reloaded, _, rolled_back, swapped, after = outputs
    assert json.loads(published)["position"] == pytest.approx(json.loads(SHOWN)["position"], abs=0.001)
    assert not json.loads(published)["warnings"]
    assert "latitude=45.11" in printed
    assert rounded_like(json.loads(SHOWN), json.loads(before)) == json.loads(SHOWN)
    assert json.loads(stored)["job_id"] == "scene-1"
    assert f"latitude={json.loads(stored)['position']['latitude']}" in named
    assert json.loads(reloaded).items() >= {"command": "reload", "ok": True}.items()
    assert json.loads(rolled_back)["model_version"] == "1"
    assert "1 of 1 workers agree" in swapped
    assert json.loads(after)["model_version"] == "3"


def rounded_like(shown: Any, reply: Any) -> Any:
    """Reduce `reply` to the fields present in `shown`, rounding each number to the same precision."""
    if isinstance(shown, dict):
        return {key: rounded_like(value, reply[key]) for key, value in shown.items()}
    return reply if isinstance(shown, str) else round(reply, len(str(shown).partition(".")[2]))
