"""`make run`: the local stack with a model and one worker, until Ctrl-C.

The demo model knows sixteen simulated receivers. `make run MODEL=anywhere` locates by times of arrival at whatever
receivers a job names: 3 to 8 of them, up to 900 km apart, with the transmission within 5 kHz of the centre.
"""

import argparse
import sys
import time
from typing import Final

from deploy.local.command import run_command
from worker.stack.service import ServiceProcess
from worker.stack.stack import Stack

MODEL = "heimdall"
POLL_S = 0.5
EXAMPLES: Final = {
    "demo": "examples/scene.sigmf-meta",
    "anywhere": "--receivers receivers.csv A.wav B.wav C.wav",
}
"""Arguments of the first `heimdall locate`, by model."""

GUIDE = """\
Heimdall is running: model {model} version {version}. Ctrl-C stops everything.

  AMQP      {amqp}
  Redis     {redis}
  HTTP      {http}   (/health/ready, /metrics, /model/info)
  log       {log}

In another terminal:

  export HEIMDALL_AMQP_URL={amqp}
  export HEIMDALL_REDIS_URL={redis}
  export HEIMDALL_MLFLOW_TRACKING_URI={registry}
  .venv/bin/heimdall locate {example}
"""


def main() -> int:
    """Run until interrupted. Returns 0 after an interruption, 1 after an error."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--model", choices=list(EXAMPLES), default="demo")
    model: str = parser.parse_args().model
    return run_command(lambda: _run(model))


def _run(model: str) -> int:
    print("starting RabbitMQ, Redis and a worker …", flush=True)
    try:
        with Stack.running() as stack:
            return _serve(stack, model)
    except KeyboardInterrupt:
        print("\nstopped worker, RabbitMQ and Redis")
        return 0


def _serve(stack: Stack, model: str) -> int:
    version = _register(stack, model)
    env = {**stack.worker_env(), "HEIMDALL_MODEL_NAME": MODEL, "HEIMDALL_CONTROL_USERS": "guest"}
    with ServiceProcess([sys.executable, "-m", "worker"], env) as worker:
        # Without a slash at the end, which is an empty virtual host to clients in some languages.
        amqp = stack.broker.url.removesuffix("/")
        urls = {"amqp": amqp, "redis": stack.store.url, "http": worker.http_url, "log": worker.log}
        urls["registry"] = stack.tracking_uri
        print(GUIDE.format(model=MODEL, version=version, example=EXAMPLES[model], **urls), flush=True)
        return _watch(worker)


def _register(stack: Stack, model: str) -> int:
    """Register a model as production. Returns its version."""
    # Imported late: MLflow is slow to import, and not needed to report missing programs.
    from examples.demo import register_demo_model  # noqa: PLC0415
    from examples.timing.anywhere import Use, export  # noqa: PLC0415
    from worker.rollout.registry.client import Registry  # noqa: PLC0415

    if model == "demo":
        return register_demo_model(stack.tracking_uri, MODEL)
    # Exclude the centre, because a carrier there has no timing information.
    use = Use(bands=((-5000.0, -5.0), (5.0, 5000.0)), max_lag_s=3e-3)
    return int(Registry(stack.tracking_uri, MODEL).register(export(use, stack.directory / "anywhere.onnx")))


def _watch(worker: ServiceProcess) -> int:
    while worker.running:
        time.sleep(POLL_S)
    print(f"error: the worker ended with code {worker.returncode}\n{worker.log_text()[-4000:]}", file=sys.stderr)
    return 1


if __name__ == "__main__":
    sys.exit(main())
