"""`make compose` generates the stack's passwords once, and keeps them."""

import json
import os
import shutil
import subprocess

import pytest

from deploy import compose, passwords
from tests.support.checkout import ROOT


@pytest.fixture
def project(tmp_path):
    """A checkout with what `make compose` needs."""
    for name in ("Makefile", "docker-compose.yml", ".gitignore"):
        shutil.copy(ROOT / name, tmp_path)
    shutil.copytree(ROOT / "deploy", tmp_path / "deploy", ignore=shutil.ignore_patterns("local", "__pycache__"))
    return tmp_path


def variables(project):
    """Return the variables in the project's `.env`."""
    return compose.read_variables((project / ".env").read_text())


def test_only_the_owner_and_the_containers_can_read_the_passwords(project):
    """That also holds if the user has opened the files since, and under a strict umask."""
    compose.prepare(project, {})
    (project / ".env").chmod(0o644)
    (project / ".compose").chmod(0o755)
    before = os.umask(0o077)
    try:
        compose.prepare(project, {})
    finally:
        os.umask(before)
    paths = [project / ".env", project / ".compose", *(project / ".compose").iterdir()]
    assert [path.stat().st_mode & 0o777 for path in paths] == [0o600, 0o700, 0o644, 0o644]
    assert len(set(variables(project).values())) == len(variables(project))


def test_later_run_keeps_the_passwords_and_adds_new_users(project, monkeypatch):
    """The servers' files follow the shipped ones."""
    compose.prepare(project, {})
    first = (project / ".env").read_text()
    shipped = project / "deploy/rabbitmq/definitions.json"
    definitions = json.loads(shipped.read_text())
    definitions["users"].append({"name": "team-a", "password_hash": "", "tags": []})
    shipped.write_text(json.dumps(definitions))
    monkeypatch.setattr(passwords, "SHIPPED", project / "deploy")
    compose.prepare(project, {})
    added = (project / ".env").read_text().removeprefix(first)
    assert list(compose.read_variables(added)) == ["RABBITMQ_TEAM_A_PASSWORD"]
    assert json.loads((project / ".compose/definitions.json").read_text())["users"][-1]["password_hash"]


def test_other_lines_stay_as_they_are(project):
    """Whatever their quotes, line ends and encoding. A password of the user's own stays too."""
    own = (
        b"# caf\xe9\r\nPORT_MLFLOW=5001 # macOS\r\nNOTE='two\nREDIS_CLIENT_PASSWORD=lines'\n"
        b'export REDIS_WORKER_PASSWORD="a-password-of-my-own" # mine\nLAST=1'
    )
    (project / ".env").write_bytes(own)
    compose.prepare(project, {})
    kept, _, added = (project / ".env").read_bytes().partition(b"LAST=1\n")
    assert kept + b"LAST=1" == own
    assert (b"REDIS_WORKER_PASSWORD" in added, b"REDIS_CLIENT_PASSWORD" in added) == (False, True)
    assert passwords._acl_hash("a-password-of-my-own") in (project / ".compose/users.acl").read_text()
    assert compose.exports(project, {})["HEIMDALL_MLFLOW_TRACKING_URI"] == "http://127.0.0.1:5001"


@pytest.mark.parametrize(
    "line", ["RABBITMQ_WORKER_PASSWORD=worker", "GATEWAY_CLIENT_TOKEN='token-of-a-laptop'", "MLFLOW_WORKER_PASSWORD="]
)
def test_published_or_empty_password_is_replaced(project, line):
    """It must not come back through the user's `.env`."""
    (project / ".env").write_text(f"{line}\n")
    compose.prepare(project, {})
    name = line.partition("=")[0]
    assert len(bytes.fromhex(variables(project)[name])) == 24
    assert (project / ".env").read_text().count(name) == 1


@pytest.mark.parametrize(
    ("line", "environment", "advice"),
    [
        ("REDIS_WORKER_PASSWORD=short", {}, "at least 16"),
        ("REDIS_WORKER_PASSWORD=long-enough-but@in/a/url", {}, "only letters"),
        ("", {"REDIS_WORKER_PASSWORD": "another-one-that-is-long"}, "unset it"),
    ],
)
def test_password_that_would_not_work_is_refused_by_name(project, line, environment, advice):
    """Nothing is written."""
    (project / ".env").write_text(line)
    with pytest.raises(compose.Unusable, match=f"REDIS_WORKER_PASSWORD .*{advice}"):
        compose.prepare(project, environment)
    assert ((project / ".env").read_text(), (project / ".compose").exists()) == (line, False)


def test_make_compose_starts_the_stack_and_prints_the_logins(project, tmp_path_factory):
    """A script stands in for Docker, and chooses Redis's port. Git takes none of the generated files."""
    docker = tmp_path_factory.mktemp("bin") / "docker"
    docker.write_text('#!/bin/sh\ntest -f .compose/users.acl && echo "$*" >> "$0.log" && echo 127.0.0.1:32768\n')
    docker.chmod(0o755)
    subprocess.run("git init -q && git add .", shell=True, check=True, cwd=project)
    environment = {"PATH": f"{docker.parent}:{os.environ['PATH']}", "PORT_REDIS": "0"}
    printed = subprocess.check_output(["make", "compose"], cwd=project, env=environment, text=True)
    exported, made = compose.read_variables(printed), variables(project)
    assert exported["HEIMDALL_AMQP_URL"] == f"amqp://operator:{made['RABBITMQ_OPERATOR_PASSWORD']}@127.0.0.1:5672"
    assert exported["HEIMDALL_REDIS_URL"] == f"redis://operator:{made['REDIS_OPERATOR_PASSWORD']}@127.0.0.1:32768/0"
    assert docker.with_suffix(".log").read_text().startswith("compose up --build --force-recreate --wait\n")
    assert subprocess.check_output(["git", "ls-files", "--others", "--exclude-standard"], cwd=project) == b""
