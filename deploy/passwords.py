"""Write the users of RabbitMQ and Redis with generated passwords. The shipped files let nobody in.

    python3 deploy/passwords.py FOLDER [--keep-rabbitmq] [--keep-redis FILE]

It needs only Python's standard library, so it also runs on the servers. docs/deployment.md says how to use the files.
"""

import argparse
import base64
import hashlib
import json
import os
import re
import secrets
import subprocess
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Final

SHIPPED: Final = Path(__file__).parent
_SALT_BYTES: Final = 4
"""RabbitMQ's hash begins with a salt of this length."""
_PASSWORD_BYTES: Final = 24
_ACL_USER: Final = re.compile(r"^user (\S+) .*$", re.MULTILINE)
_WITHOUT_PASSWORD: Final = frozenset({"default", "health"})
"""Redis users that stay as shipped: the first is disabled, and the second may only ping."""
_PRINT_USERS: Final = 'io:format("~s~n", [rabbit_json:encode(rabbit_definitions:list_users())]).'
"""The users' part of `export_definitions`, which RabbitMQ 3.10 cannot write once it remembers an imported file."""

Logins = Mapping[str, Mapping[str, Any]]
"""The fields of definitions.json that hold a password, by the user's name."""


def generated_password() -> str:
    """Return a random password, which needs no escaping in a URL."""
    return secrets.token_hex(_PASSWORD_BYTES)


class Passwords:
    """The passwords that were given out, by the names of their variables.

    Args:
        generate: returns a password for a user.
        kept: passwords to give out instead of generated ones, by the names of their variables.
    """

    def __init__(
        self, generate: Callable[[str], str] = lambda _: generated_password(), kept: Mapping[str, str] | None = None
    ) -> None:
        self._generate = generate
        self._kept = kept or {}
        self.variables: dict[str, str] = {}

    def new(self, server: str, user: str) -> str:
        """Give a user a password, and remember it."""
        variable = re.sub(r"[^A-Z0-9]", "_", f"{server}_{user}_PASSWORD".upper())
        return self.variables.setdefault(variable, self._kept.get(variable) or self._generate(user))


def site_files(passwords: Passwords, kept_users: Logins, acl: str) -> dict[str, str]:
    """Return the content of each file by its name.

    Args:
        kept_users: the users of a running broker that have passwords of their own.
        acl: the users of a running Redis, or nothing.
    """
    files = {"definitions.json": rabbitmq_definitions(passwords, kept_users), "users.acl": redis_acl(passwords, acl)}
    # These two hold passwords in the clear. If those were kept, the installed files are still right.
    if replica := passwords.variables.get("REDIS_REPLICA_PASSWORD"):
        files["replicated.conf"] = _with_values("replicated.conf", {"masterauth": replica})
    if sentinel := passwords.variables.get("REDIS_SENTINEL_PASSWORD"):
        files["sentinel.conf"] = _sentinel(passwords, sentinel)
    return files | {"passwords.env": "".join(f"{name}={value}\n" for name, value in passwords.variables.items())}


def rabbitmq_definitions(passwords: Passwords, kept_users: Logins) -> str:
    """Return all users, so that the file can also set up an empty broker."""
    definitions = json.loads((SHIPPED / "rabbitmq/definitions.json").read_bytes())
    for user in definitions["users"]:
        name = user["name"]
        user.update(kept_users.get(name) or {"password_hash": _salted_hash(passwords.new("rabbitmq", name))})
    return json.dumps(definitions, indent=2) + "\n"


def _salted_hash(password: str) -> str:
    salt = os.urandom(_SALT_BYTES)
    return base64.b64encode(salt + hashlib.sha256(salt + password.encode()).digest()).decode()


def _users_with_own_passwords() -> Logins:
    """Return the broker's users that have a password, other than their name, which earlier releases published."""
    listed = _rabbitmqctl("eval", _PRINT_USERS)
    listed.check_returncode()
    return {
        user["name"]: {field: user[field] for field in ("password_hash", "hashing_algorithm")}
        for user in json.loads(listed.stdout.splitlines()[0])
        if user["password_hash"]
        and _rabbitmqctl("authenticate_user", user["name"], user["name"]).returncode == os.EX_DATAERR
    }


def _rabbitmqctl(*words: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(["rabbitmqctl", "-q", *words], capture_output=True, text=True, check=False)


def redis_acl(passwords: Passwords, current: str) -> str:
    """Return the shipped users with their passwords, followed by the installation's own users."""
    lines = {match[1]: match[0] for match in _ACL_USER.finditer(current)}
    shipped = {}
    for match in _ACL_USER.finditer((SHIPPED / "redis/users.acl").read_text("utf-8")):
        name, (_, _, _, *rules) = match[1], match[0].split()
        if name in _WITHOUT_PASSWORD:
            shipped[name] = match[0]
            continue
        login = _own_login(name, lines.get(name, "")) or ["on", _acl_hash(passwords.new("redis", name))]
        shipped[name] = " ".join(["user", name, *login, *(rule for rule in rules if not rule.startswith(("#", ">")))])
    own = [line for name, line in lines.items() if name not in shipped]
    return "\n".join([*shipped.values(), *own, ""])


def _own_login(name: str, line: str) -> list[str]:
    """Return a Redis user's state and passwords without the published one, or nothing if it has no other."""
    words = line.split()
    own = [word for word in words if word.startswith(("#", ">")) and word not in {_acl_hash(name), f">{name}"}]
    return ["off" if "off" in words else "on", *own] if own else []


def _acl_hash(password: str) -> str:
    return f"#{hashlib.sha256(password.encode()).hexdigest()}"


def _sentinel(passwords: Passwords, at_redis: str) -> str:
    administrator, discovery = (passwords.new("sentinel", user) for user in ("heimdall", "discovery"))
    values = {"sentinel auth-pass heimdall": at_redis, "sentinel sentinel-pass": administrator}
    text = _with_values("sentinel.conf", values)
    for user, password in (("heimdall", administrator), ("default", discovery)):
        text = text.replace(f"user {user} off ", f"user {user} on >{password} ")
    return text


def _with_values(name: str, values: Mapping[str, str]) -> str:
    """Return one of Redis's shipped configuration files, with other values for some of its settings."""
    text = (SHIPPED / "redis" / name).read_text("utf-8")
    for setting, value in values.items():
        text = re.sub(f"^{setting} .*$", f"{setting} {value}", text, flags=re.MULTILINE)
    return text


def main() -> None:
    """Write the files into a new folder that only its owner can enter."""
    parser = argparse.ArgumentParser(description="Write the users of RabbitMQ and Redis with generated passwords.")
    parser.add_argument("folder", type=Path, help="a new folder for the files")
    parser.add_argument("--keep-rabbitmq", action="store_true", help="keep the passwords of this machine's broker")
    parser.add_argument(
        "--keep-redis", type=Path, metavar="FILE", help="keep the passwords and users of this users.acl"
    )
    given = parser.parse_args()
    try:
        kept_users = _users_with_own_passwords() if given.keep_rabbitmq else {}
        files = site_files(Passwords(), kept_users, given.keep_redis.read_text("utf-8-sig") if given.keep_redis else "")
        given.folder.mkdir(mode=0o700)
    except OSError as error:
        parser.error(f"{error.filename}: {error.strerror}")
    except subprocess.CalledProcessError as error:
        parser.error(f"rabbitmqctl cannot list the users: {error.stderr}")
    (given.folder / ".gitignore").write_text("*\n", "utf-8")  # The folder often lies in a checkout.
    for name, text in files.items():
        (given.folder / name).write_text(text, "utf-8")
        print(given.folder / name)


if __name__ == "__main__":
    main()
