"""deploy/passwords.py gives a site its own passwords, and keeps them through an upgrade."""

import hashlib
import json
import re
import shutil
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pika
import pytest

from deploy.passwords import SHIPPED, Passwords, site_files
from heimdall_apps.cli.commands.doctor import passwords as doctor
from tests.chaos.cluster import Member
from tests.support.own_servers import needs_own_servers
from tests.support.secured import settings_of
from tests.support.site_files import site_folder

DEFINITIONS = json.loads((SHIPPED / "rabbitmq/definitions.json").read_bytes())
ACL = (SHIPPED / "redis/users.acl").read_text()


def script(*words, environment=None):
    """Run the script as a user does, without the project on Python's path."""
    argv = [sys.executable, "-I", "-S", SHIPPED / "passwords.py", *words]
    return subprocess.run(argv, capture_output=True, text=True, check=False, env=environment)


def test_shipped_files_let_nobody_in():
    """Only Redis's health check may ping."""
    assert {user["password_hash"] for user in DEFINITIONS["users"]} == {""}
    assert re.findall(r"^user (\w+) on", ACL, re.MULTILINE) == ["health"]
    assert not re.search(r" [#>]", ACL)
    assert not re.search(r"^user \w+ on", (SHIPPED / "redis/sentinel.conf").read_text(), re.MULTILINE)


def test_new_site_has_no_published_password(tmp_path):
    """Each user gets another one, and only the owner can enter the folder."""
    site = tmp_path / "site"
    assert script(site).returncode == 0
    made = settings_of(site / "passwords.env", "=")
    assert site.stat().st_mode & 0o777 == 0o700
    assert len(set(made.values()) - doctor.SHIPPED) == len(made) == len(DEFINITIONS["users"]) + 6 + 2
    for user, hashed in re.findall(r"^user (\w+) on #(\w+) [^#\n]*$", (site / "users.acl").read_text(), re.MULTILINE):
        assert hashed == hashlib.sha256(made.pop(f"REDIS_{user.upper()}_PASSWORD").encode()).hexdigest()
    assert not any(name.startswith("REDIS") for name in made)


def test_git_does_not_take_the_passwords(tmp_path):
    """The manual's command writes them into the checkout."""
    subprocess.run(["git", "init", "-q", tmp_path], check=True)
    assert script(tmp_path / "site").returncode == 0
    assert subprocess.check_output(["git", "status", "--porcelain"], cwd=tmp_path) == b""


def test_upgrade_keeps_own_passwords_and_users_of_redis():
    """Only published passwords are replaced, and the permissions are the new release's."""
    current = "user worker on >mine +get\nuser client off >theirs >client +get\nuser operator on >operator\n"
    passwords = Passwords()
    acl = site_files(passwords, {}, f"{current}user replica on >x\nuser ours on >secret +get\n")["users.acl"]
    assert "\nuser worker on >mine resetchannels -@all +ping " in acl
    assert "\nuser client off >theirs resetchannels " in acl
    assert acl.endswith("\nuser ours on >secret +get\n")
    renewed = {name.split("_")[1] for name in passwords.variables if name.startswith("REDIS")}
    assert renewed == {"HEIMDALL", "OPERATOR", "SENTINEL"}


def test_existing_folder_and_wrong_input_are_refused(tmp_path):
    """A second run would lose the only copy of the first one's passwords."""
    (tmp_path / "passwords.env").write_text("first")
    assert "File exists" in script(tmp_path).stderr
    assert "rabbitmqctl: No such file" in script(tmp_path / "new", "--keep-rabbitmq", environment={"PATH": ""}).stderr
    assert [file.read_text() for file in tmp_path.iterdir()] == ["first"]


@pytest.mark.slow
@needs_own_servers
def test_changed_password_outlasts_an_upgrade_and_a_restart(tmp_path):
    """The broker starts with the published passwords, one is changed and one cleared. Then its file is replaced."""
    installed = Path(shutil.copy(site_folder() / "definitions.json", tmp_path))
    with closing(Member()) as node:

        def logs_in(user, password):
            url = node.url.replace("guest:guest", f"{user}:{password}")
            try:
                pika.BlockingConnection(pika.URLParameters(url)).close()
            except pika.exceptions.ProbableAuthenticationError:
                return False
            return True

        node.configure((SHIPPED / "rabbitmq/rabbitmq.conf").read_text().replace("/etc/rabbitmq", str(tmp_path)))
        node.start()
        node.execute(["rabbitmqctl", "await_startup"])
        node.execute(["rabbitmqctl", "clear_password", "client"])
        node.execute(["rabbitmqctl", "change_password", "operator", "a-new-secret"])
        environment = node._env | {"PATH": f"{node._programs.scripts}:{node._env['PATH']}"}
        ran = script(tmp_path / "site", "--keep-rabbitmq", environment=environment)
        assert ran.returncode == 0, ran.stderr
        made = settings_of(tmp_path / "site/passwords.env", "=")
        node.stop()
        shutil.copy(tmp_path / "site/definitions.json", installed)
        node.start()
        node.execute(["rabbitmqctl", "await_startup"])
        assert "RABBITMQ_OPERATOR_PASSWORD" not in made
        assert logs_in("operator", "a-new-secret")
        assert logs_in("worker", made["RABBITMQ_WORKER_PASSWORD"])
        assert not logs_in("worker", "worker")
        assert logs_in("client", made["RABBITMQ_CLIENT_PASSWORD"])
        written = json.loads(installed.read_bytes())  # An empty broker would refuse the permissions of a missing user.
        assert [user["name"] for user in written["users"]] == [user["name"] for user in DEFINITIONS["users"]]
