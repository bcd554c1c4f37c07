"""Run every command that prints JSON against a real worker, and collect the exit codes and JSON keys.

The JSON keys of the worker's HTTP endpoints are collected too. This module both records a release, and checks the
current code.
"""

import json
import os
import socket
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from importlib.metadata import entry_points
from pathlib import Path
from urllib.parse import urlsplit

from typer.testing import CliRunner

from heimdall_apps.stack.service import ServiceProcess

MODEL = "examples/models/torino.onnx"
SCENE = "examples/scene.sigmf-meta"
REPORT = Path(__file__).parent / "released/eab9504/report.json"
PAGES = ("/health/live", "/health/ready", "/health/startup", "/model/info", "/model/performance", "/model/versions")
BEFORE_THE_WORKER = {
    "model check": f"model check {MODEL} --json",
    "model check, no model": f"model check {SCENE} --json",
    "model register": f"model register {MODEL} --alias production --no-check",
    "model register, second": f"model register {MODEL} --no-check",
    "evaluate": f"evaluate {REPORT} --json",
    "evaluate, gate": f"evaluate {REPORT} --json --fail-if n>0",
    "evaluate, no report": f"evaluate {SCENE}",
    "locate, no file": "locate missing.sigmf-meta",
    "locate, no broker": f"locate {SCENE} --timeout 0.2 --amqp-url {{nowhere}}",
    "publish, no file": "publish missing.sigmf-meta",
    "follow, bad option": "follow --json --cot",
    "result, unknown": "result unknown",
}
WITH_THE_WORKER = {
    "locate": f"locate {SCENE} --json --job-id whole --timeout 120",
    "locate, refused": f"locate {SCENE} --json --job-id short --samples 16 --timeout 120",
    "locate, refused again": f"locate {SCENE} --job-id shorter --samples 8 --timeout 120",
    "result": "result whole --json",
    "result, error": "result short --json",
    "publish": f"publish {SCENE} --json --ask 120",
    "top": "top --once --json --interval 0.2 --worker {worker}",
    "doctor": "doctor --json --only redis",
    "doctor, client": "doctor --json --client --timeout 120",
    "dead list": "dead list --json",
    "dead show": "dead show short --json",
    "dead show, unknown": "dead show unknown --json",
    "dead explain": "dead explain short --json",
    "dead drop": "dead drop shorter --yes --json",
    "dead replay": "dead replay short --json",
    "ctl ping": "ctl ping --json",
    "ctl info": "ctl info --json",
    "ctl reload": "ctl reload --json",
    "ctl canary": "ctl canary 2 --weight 10 --json",
    "ctl shadow": "ctl shadow --off --json",
    "ctl promote": "ctl promote 2 --json",
    "ctl promote, unknown": "ctl promote 99 --json",
    "ctl rollback": "ctl rollback --json",
    "ctl pause": "ctl pause --json",
    "ctl resume": "ctl resume --json",
    "ctl drain": "ctl drain --json",
}


def keys(value, path="") -> Iterator[str]:
    """Yield the path of every key in a JSON value."""
    if isinstance(value, dict):
        for key, member in value.items():
            yield f"{path}/{key}"
            yield from keys(member, f"{path}/{key}")
    elif isinstance(value, list):
        for item in value:
            yield from keys(item, f"{path}[]")


def facts(env) -> set[str]:
    """Run all commands and return one line for each exit code and JSON key observed.

    The working directory must be the repository root.
    """
    env = env | {
        "HEIMDALL_INSTANCE": "one",
        "HEIMDALL_CONTROL_USERS": urlsplit(env["HEIMDALL_AMQP_URL"]).username,
        "HEIMDALL_REGISTRY_TIMEOUT_S": "120",
        "HEIMDALL_RELOAD_JITTER_S": "0",
    }
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        observed = _run(BEFORE_THE_WORKER, env, nowhere=f"amqp://127.0.0.1:{closed.getsockname()[1]}/")
    with ServiceProcess([sys.executable, "-m", "worker"], env) as worker:
        observed |= _follow(env)
        for page in PAGES:
            with urllib.request.urlopen(worker.http_url + page, timeout=60) as response:
                observed |= {f"GET {page}: key {key}" for key in keys(json.load(response))}
        return observed | _run(WITH_THE_WORKER, env, worker=worker.http_url)


def _run(lines, env, **urls) -> set[str]:
    app = entry_points(group="console_scripts")["heimdall"].load()
    observed = set()
    for name, line in lines.items():
        ran = CliRunner().invoke(app, line.format(**urls).split(), env=env, catch_exceptions=False)
        observed |= _facts(name, ran.exit_code, ran.stdout if "--json" in line else "")
    return observed


def _follow(env) -> set[str]:
    command = [sys.executable, "-m", "heimdall_apps.cli", "follow", "--json", "--count", "1", "--timeout", "120"]
    with subprocess.Popen([*command, "--amqp-url", env["HEIMDALL_AMQP_URL"]], stdout=subprocess.PIPE) as follower:
        while follower.poll() is None:  # Until it has subscribed.
            _run({"": f"locate {SCENE}"}, env)
            try:
                follower.wait(1)
            except subprocess.TimeoutExpired:
                continue
        return _facts("follow", follower.returncode, follower.stdout.read().decode())


def _facts(name, exit_code, output) -> set[str]:
    printed = {f"{name}: key {key}" for line in output.splitlines() for key in keys(json.loads(line))}
    return {f"{name}: exit code {exit_code}", *printed}


if __name__ == "__main__":
    servers = {name: value for name, value in os.environ.items() if name.startswith(("HEIMDALL_", "PYTHONPATH"))}
    sys.stdout.writelines(f"{fact}\n" for fact in sorted(facts(servers)))
