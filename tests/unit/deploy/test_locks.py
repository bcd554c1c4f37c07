"""Tests of the lock files that `make demo` and the image install.

The demo's packages go into the same environment that the tests use, and their dependencies are not resolved.
"""

import tomllib

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from deploy.local.locks import pins
from tests.support.checkout import ROOT

PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]


def locked(name):
    """Return the (name, version) pairs in a lock file."""
    return {(pin.name, pin.version) for pin in pins((ROOT / "requirements" / name).read_text())}


def needed(lines):
    """Yield the package names in these requirements, expanding the project's own extras."""
    for requirement in map(Requirement, lines):
        if requirement.name == PROJECT["name"]:
            for extra in requirement.extras:
                yield from needed(PROJECT["optional-dependencies"][extra])
        else:
            yield canonicalize_name(requirement.name)


def test_demo_lock_has_runtime_dependencies_but_no_dev_tools():
    """The demo lock file covers the `up` extra. Run `make lock` if this test fails."""
    names = {name for name, _ in locked("demo.lock")}
    assert set(needed([*PROJECT["dependencies"], *PROJECT["optional-dependencies"]["up"]])) <= names
    assert not names & {"pytest", "mypy", "ruff"}


def test_demo_lock_versions_match_the_development_lock():
    """Installing one lock file never replaces a package that the other installed."""
    assert locked("demo.lock") <= locked("dev.lock")


def test_image_ships_the_tested_versions_except_of_numpy():
    """Numba holds NumPy back in the development lock. Any further difference would ship with few tests."""
    assert {name for name, _ in locked("worker.lock") - locked("dev.lock")} <= {"numpy"}
