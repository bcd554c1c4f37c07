"""`make demo` installs from its own lock without resolving, into the environment that `make test` uses too."""

import tomllib
from pathlib import Path

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from deploy.local.locks import pins

ROOT = Path(__file__).parents[3]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]


def locked(name):
    """Names and versions in a lock file."""
    return {(pin.name, pin.version) for pin in pins((ROOT / "requirements" / name).read_text())}


def needed(lines):
    """The packages in these requirements, with those of the project's own extras."""
    for requirement in map(Requirement, lines):
        if requirement.name == PROJECT["name"]:
            for extra in requirement.extras:
                yield from needed(PROJECT["optional-dependencies"][extra])
        else:
            yield canonicalize_name(requirement.name)


def test_it_has_what_the_extra_needs_and_no_tools():
    """Otherwise, run `make lock`."""
    names = {name for name, _ in locked("demo.lock")}
    assert set(needed([*PROJECT["dependencies"], *PROJECT["optional-dependencies"]["up"]])) <= names
    assert not names & {"pytest", "mypy", "ruff"}


def test_its_versions_are_those_of_the_development_lock():
    """Neither installation replaces a package of the other."""
    assert locked("demo.lock") <= locked("dev.lock")
