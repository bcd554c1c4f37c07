"""Tests of stored recordings with a real S3 server and worker."""

import json
from pathlib import Path

import numpy as np
import pytest
from typer.testing import CliRunner

from heimdall_apps.cli.main import app
from tests.support.models import SIGMA_DEG, expected_position, write_model
from tests.support.object_store import object_store
from tests.support.task_folders import DESCRIBED, RECEIVERS, samples_of, write_sessions

pytestmark = pytest.mark.slow

NAMES = [f"{number:04}" for number in range(24)]
BETTER_DEG = 0.3 * SIGMA_DEG


def locate(source, *more, env):
    """Run `heimdall locate`, and return its exit code, its results and its messages."""
    ran = CliRunner().invoke(app, ["locate", source, *DESCRIBED, "--json", *more], env=env)
    return ran.exit_code, [json.loads(line) for line in ran.stdout.splitlines()], ran.stderr


def essence(results):
    """Return what must not depend on where the files are, and where the model runs."""
    return [
        (fix["transmission"], round(fix["position"]["latitude"], 5), [lost["id"] for lost in fix["receivers_ignored"]])
        for fix in results
    ]


@pytest.fixture
def sessions(tmp_path, monkeypatch):
    """Write the tasks, the model, and labels that lie north of its fixes."""
    monkeypatch.chdir(tmp_path)
    write_model(Path("net.onnx"))
    fixes = [expected_position(samples_of(seed).T.tobytes(), RECEIVERS) for seed in range(len(NAMES))]
    rows = [f"{name},{north + BETTER_DEG},{east}\n" for name, (north, east) in zip(NAMES, fixes, strict=True)]
    Path("labels.csv").write_text("task,latitude,longitude\n" + "".join(rows))
    return write_sessions(Path(), NAMES)


def test_s3_and_workers_give_the_same_fixes_as_a_disk(sessions, shared_station, tmp_path):
    """A prefix does not take in its namesakes, and a wrong bucket is named."""
    (sessions / "0001/websdr_2.npy").unlink()
    np.save(sessions / "0002/websdr_3.npy", samples_of(2)[2][:600])
    (sessions / "0003").rename(sessions / "0003 ü+#")
    code, on_disk, _ = locate("sessions", "--model", "net.onnx", env={})
    assert (code, [lost for *_, lost in essence(on_disk)[:3]]) == (0, [[], ["2"], ["3"]])
    with object_store(tmp_path) as store:
        store.make_bucket("archive")
        client = store.client
        for file in sessions.rglob("*.npy"):
            client.put_object(Bucket="archive", Key=file.as_posix(), Body=file.read_bytes())
        for key in ("sessions/", "sessions/0000/", "sessions-old/0000/websdr_1.npy"):
            client.put_object(Bucket="archive", Key=key, Body=b"")
        env = store.env | {"HEIMDALL_AMQP_URL": shared_station.amqp_url}
        for where in (("--model", "net.onnx"), ()):
            assert essence(locate("s3://archive/sessions/", *where, env=env)[1]) == essence(on_disk)
        line = ["evaluate", "s3://archive/sessions", *DESCRIBED, "--labels", "labels.csv"]
        assert "evaluate: n=23 median_m=333." in CliRunner().invoke(app, line, env=env).stdout
        code, _, said = locate("s3://mistyped/sessions", env=env)
        assert (code, "cannot be listed: HTTP 404 NoSuchBucket" in said) == (2, True)


def test_task_that_is_too_large_for_the_workers_is_not_reduced(sessions, shared_station):
    """Reduced to its strongest part, it would get another fix than its claim does."""
    for number, row in enumerate(samples_of(0), 1):
        np.save(sessions / f"0000/websdr_{number}.npy", np.concatenate([np.tile(row / 10, 100), np.tile(row, 60)]))
    here, queued = (
        locate("sessions/0000", *where, env={"HEIMDALL_AMQP_URL": shared_station.amqp_url})
        for where in (("--model", "net.onnx"), ())
    )
    assert (here[0], queued[0], queued[1][0]["code"]) == (0, 1, "too_large"), queued[2]
