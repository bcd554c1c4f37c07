"""The passwords of docker-compose.yml, for `make compose`.

    python3 -m deploy.compose prepare    # add the missing passwords to .env, and write the servers' files
    python3 -m deploy.compose exports    # print the variables with which an operator reaches the stack

`.env` is the only record of the passwords. The servers take them over at each start, whatever their volumes hold.
Like deploy/passwords.py, it needs only Python's standard library.
"""

import argparse
import os
import re
import subprocess
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from deploy.passwords import SHIPPED, Passwords, generated_password, rabbitmq_definitions, redis_acl

ENV_FILE: Final = ".env"
FOLDER: Final = ".compose"
"""The servers' files. The containers' users must be able to read them, so only the folder keeps other users out."""

_REQUIRED: Final = re.compile(r"\$\{(\w+):\?")
"""A variable without which docker-compose.yml does not load. All of them are secrets."""
_ASSIGNMENT: Final = re.compile(
    r"""^[ \t]*(?:export[ \t]+)?(?P<name>\w+)[ \t]*[=:][ \t]*"""
    r"""(?:"(?P<double>(?:\\.|[^"\\])*)"|'(?P<single>[^']*)'|(?P<bare>[^\r\n]*))[^\r\n]*""",
    re.MULTILINE,
)
_SHORTEST: Final = 16
"""The gateway accepts no shorter token."""
_USABLE: Final = re.compile(rf"[A-Za-z0-9._~-]{{{_SHORTEST},}}")
"""Secrets are put into URLs, TOML and a shell's commands as they are."""
_PUBLISHED_TOKENS: Final = ("token-of-a-laptop", "operator-of-a-laptop")
"""Earlier releases came with these, and with passwords that equalled their users' names."""
_PORTS: Final = {"rabbitmq": 5672, "redis": 6379, "mlflow": 5000}


class Unusable(Exception):
    """A secret that the user has chosen would not work."""


def prepare(project: Path, environment: Mapping[str, str]) -> None:
    """Complete the project's `.env`, and write the servers' files with its passwords.

    Raises:
        Unusable: nothing was written.
    """
    text = _read(project / ENV_FILE)
    stated = read_variables(text)
    own = {name: value for name, value in stated.items() if not _is_public(name, value)}
    passwords = Passwords(kept=own)
    files = {"definitions.json": rabbitmq_definitions(passwords, {}), "users.acl": redis_acl(passwords, "")}
    secrets = dict(passwords.variables)
    for name in _REQUIRED.findall((project / "docker-compose.yml").read_text("utf-8")):
        secrets.setdefault(name, own.get(name) or generated_password())
    _check(secrets, environment)

    changed = {name: value for name, value in secrets.items() if stated.get(name) != value}
    _replace((project / ENV_FILE).resolve(), _with_variables(text, changed), 0o600)
    folder = project / FOLDER
    folder.mkdir(mode=0o700, exist_ok=True)
    folder.chmod(0o700)
    for name, content in files.items():
        _replace(folder / name, content, 0o644)


def exports(project: Path, environment: Mapping[str, str]) -> dict[str, str]:
    """Return the variables with which Heimdall's commands log in as `operator`."""
    known = {**read_variables(_read(project / ENV_FILE)), **environment}
    rabbitmq, redis, mlflow = (_address(project, service, known) for service in _PORTS)
    return {
        "HEIMDALL_AMQP_URL": f"amqp://operator:{known['RABBITMQ_OPERATOR_PASSWORD']}@{rabbitmq}",
        "HEIMDALL_REDIS_URL": f"redis://operator:{known['REDIS_OPERATOR_PASSWORD']}@{redis}/0",
        "HEIMDALL_MLFLOW_TRACKING_URI": f"http://{mlflow}",
        "MLFLOW_TRACKING_USERNAME": "operator",
        "MLFLOW_TRACKING_PASSWORD": known["MLFLOW_OPERATOR_PASSWORD"],
        "HEIMDALL_GATEWAY_TOKEN": known["GATEWAY_OPERATOR_TOKEN"],
    }


def read_variables(text: str) -> dict[str, str]:
    """Return the variables of an `.env` file, without quotes and comments. References are not resolved."""
    return {
        found["name"]: found["double"] or found["single"] or (found["bare"] or "").partition(" #")[0].strip()
        for found in _ASSIGNMENT.finditer(text)
    }


def _is_public(name: str, value: str) -> bool:
    return value in ("", *_PUBLISHED_TOKENS) or name.endswith(f"_{value.upper()}_PASSWORD")


def _check(secrets: Mapping[str, str], environment: Mapping[str, str]) -> None:
    for name, value in secrets.items():
        if not _USABLE.fullmatch(value):
            raise Unusable(
                f"{name} in {ENV_FILE} must have at least {_SHORTEST} characters, and only letters, digits and "
                ". _ ~ -: change it, or delete the line to get a generated one"
            )
        if environment.get(name, value) != value:
            raise Unusable(f"{name} is set in the environment, where it would override {ENV_FILE}: unset it")


def _with_variables(text: str, variables: Mapping[str, str]) -> str:
    """Return an `.env` file in which some variables are replaced or appended. All other lines stay as they are."""
    lines = {name: f"{name}={value}" for name, value in variables.items()}
    stated = read_variables(text)
    added = "".join(f"{line}\n" for name, line in lines.items() if name not in stated)
    text = _ASSIGNMENT.sub(lambda found: lines.get(found["name"], found[0]), text)
    return text + ("\n" if added and text and not text.endswith("\n") else "") + added


def _address(project: Path, service: str, variables: Mapping[str, str]) -> str:
    """Return where a service's port is published. Only Docker knows a port that it has chosen."""
    port = variables.get(f"PORT_{service.upper()}") or str(_PORTS[service])
    if port.isdecimal() and int(port):
        return f"127.0.0.1:{port}"
    question = ["docker", "compose", "port", service, str(_PORTS[service])]
    return subprocess.check_output(question, cwd=project, text=True).strip()


def _read(path: Path) -> str:
    return path.read_bytes().decode("utf-8-sig", "surrogateescape") if path.exists() else ""


def _replace(path: Path, text: str, mode: int) -> None:
    """Replace a file at once, so that it is never half written, nor readable by more users than `mode` allows."""
    with tempfile.NamedTemporaryFile(dir=path.parent, prefix=f"{path.name}.", delete=False) as file:
        file.write(text.encode("utf-8", "surrogateescape"))
        file.flush()
        os.fsync(file.fileno())
    written = Path(file.name)
    written.chmod(mode)
    written.replace(path)


def main() -> None:
    """Run one of the two steps for this checkout."""
    parser = argparse.ArgumentParser(prog="python3 -m deploy.compose", description="The passwords of Docker Compose.")
    parser.add_argument("step", choices=("prepare", "exports"))
    step, project = parser.parse_args().step, SHIPPED.parent
    try:
        if step == "prepare":
            prepare(project, os.environ)
        else:
            for name, value in exports(project, os.environ).items():
                print(f"export {name}={value}")
    except KeyError as error:
        parser.exit(1, f"error: {ENV_FILE} lacks {error}: run `make compose`\n")
    except (Unusable, OSError, subprocess.CalledProcessError) as error:
        parser.exit(1, f"error: {error}\n")


if __name__ == "__main__":
    main()
