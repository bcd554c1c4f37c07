"""Run typical inputs for the backward compatibility tests, and summarise the output that clients rely on.

This module both records a release, and checks the current code.
"""

import asyncio
import csv
import json
import os
import sys
import tomllib
from importlib.metadata import entry_points
from pathlib import Path
from uuid import uuid4

import aio_pika
import redis
from typer.testing import CliRunner

from heimdall_apps.stack.service import ServiceProcess
from tests.promises.session import keys

CORPUS = Path(__file__).with_name("corpus")
CASES = tomllib.loads((CORPUS / "cases.toml").read_text("utf-8"))
TABLE = "--time-sigma 30ns --receivers receivers.csv --arrivals"
RESULT_KEY = "heimdall:result:{}"
PATIENCE_S = 120


def heimdall(line, env=None):
    """Run a `heimdall` command line in this process."""
    app = entry_points(group="console_scripts")["heimdall"].load()
    return CliRunner().invoke(app, line.format(table=TABLE).split(), env=env, catch_exceptions=False)


def succeed(line, env=None):
    """Run a command that must succeed."""
    ran = heimdall(line, env)
    assert ran.exit_code == 0, ran.output


def local_answers():
    """Run the cases that need no servers, and return their summaries by case name."""
    answers = {f"local: {name}": _locate(f"--local {line}") for name, line in CASES["local"].items()}
    for name, line in CASES["csv"].items():
        ran = heimdall(f"locate --local --csv {line}")
        header, *rows = list(csv.reader(ran.stdout.splitlines())) or [[]]
        columns = [f"{index}:{column}" for index, column in enumerate(header)]
        answers[f"csv: {name}"] = {"exit_code": ran.exit_code, "count": len(rows), "keys": columns, "fixes": []}
    return answers


def queue_answers(env):
    """Run the cases that need a worker, and return their summaries by case name. `env` holds the server URLs."""
    succeed("model register model/model.onnx --contract model/contract.json --alias production --no-check", env)
    with ServiceProcess([sys.executable, "-m", "worker"], env):
        answers = {
            f"repeated: {job_id}": _locate(f"--job-id {job_id} --timeout {PATIENCE_S} {line}", env)
            for job_id, line in CASES["repeated"].items()
        }
        for name, headers in CASES["headers"].items():
            answers[f"headers: {name}"] = _summary(0, [asyncio.run(_reply(env["HEIMDALL_AMQP_URL"], headers))])
    return answers


def _locate(line, env=None):
    ran = heimdall(f"locate --json {line}", env)
    return _summary(ran.exit_code, [json.loads(text) for text in ran.stdout.splitlines()])


def _summary(exit_code, documents):
    fixes = [document for document in documents if "covariance_m2" in document and "position" in document]
    return {
        "exit_code": exit_code,
        "count": len(documents),
        "keys": sorted({key for document in documents for key in keys(document)}),
        "fixes": [fix["position"] | {"covariance_m2": fix["covariance_m2"]} for fix in fixes],
    }


async def _reply(amqp_url, headers):
    async with await aio_pika.connect(amqp_url) as connection:
        channel, replies = await connection.channel(), asyncio.Queue()
        queue = await channel.declare_queue(exclusive=True)
        await queue.consume(replies.put, no_ack=True)
        job = aio_pika.Message(
            Path("scene.sigmf-data").read_bytes(),
            message_id=uuid4().hex,
            reply_to=queue.name,
            content_type="application/octet-stream",
            headers=headers | {"sigmf": Path("scene.sigmf-meta").read_text("utf-8")},
        )
        await (await channel.get_exchange("heimdall.iq")).publish(job, "localize")
        return json.loads((await asyncio.wait_for(replies.get(), PATIENCE_S)).body)


def record(folder):
    """Run the compatibility cases on the currently imported Heimdall release.

    The release's output and stored data are saved in `folder`. Server URLs come from the environment.
    """
    succeed("model golden model/model.onnx scene.sigmf-meta -o model/contract.json")
    succeed("calibrate --receivers receivers.csv --arrivals references.csv --out clocks.csv")
    env = {name: value for name, value in os.environ.items() if name.startswith(("HEIMDALL_", "PYTHONPATH"))}
    write_by_name(folder / "answers.json", local_answers() | queue_answers(env))
    with redis.Redis.from_url(env["HEIMDALL_REDIS_URL"]) as store:
        outcomes = {job_id: store.get(RESULT_KEY.format(job_id)) for job_id in CASES["repeated"]}
    write_by_name(folder / "outcomes.json", {job_id: json.loads(body) for job_id, body in outcomes.items() if body})
    for stored in map(Path, ("model/contract.json", "clocks.csv")):
        (folder / stored.name).write_bytes(stored.read_bytes())


def write_by_name(path, by_name):
    """Write a dict as JSON with one entry per line, so that diffs are easy to read."""
    lines = ",\n".join(f"{json.dumps(name)}: {json.dumps(value)}" for name, value in by_name.items())
    path.write_text(f"{{\n{lines}\n}}\n", "utf-8")


if __name__ == "__main__":
    record(Path(sys.argv[1]))
