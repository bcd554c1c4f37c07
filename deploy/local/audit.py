"""`make audit`: check lock files, unsafe code and known vulnerabilities, and write a bill of materials to out/sbom.

The exit code is 0 if all checks passed, and 1 if a problem was found. It is 2 if no problem was found but the advisory
database did not answer for every package. With `--offline`, missing answers are reported but do not cause a failure.
"""

import argparse
import json
import subprocess
import sys
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from deploy.local.command import program_here
from deploy.local.locks import lock_files, pins, problems
from deploy.local.unsafe_code import Finding, search

ROOT: Final = Path(__file__).resolve().parents[2]
SEARCHED: Final = ("heimdall", "heimdall_apps", "worker", "deploy")
ALLOWED: Final[dict[tuple[str, str], str]] = {}
"""Unsafe code findings that are accepted, as a mapping from (file, name) to the justification."""

SHIPPED: Final = ("requirements/worker.lock", "deploy/requirements/gpu.lock", "deploy/requirements/mlflow.lock")
"""The lock files of the container images. A bill of materials is written for each."""

_TIMEOUT_S: Final = 900
CLEAN, WRONG, UNKNOWN = 0, 1, 2


@dataclass
class Advisories:
    """What the advisory database reports about the locked packages.

    Attributes:
        audited: number of packages without an advisory.
        unknown: the reason why a package could not be audited, keyed by package name.
        vulnerable: advisory ids, keyed by package name and version.
    """

    audited: int = 0
    unknown: dict[str, str] = field(default_factory=dict)
    vulnerable: dict[str, list[str]] = field(default_factory=dict)

    def __str__(self) -> str:
        if self.vulnerable:
            return f"{len(self.vulnerable)}-vulnerable"
        return f"unchecked({len(self.unknown)}-of-{self.audited + len(self.unknown)})" if self.unknown else "clean"


def check_locks(root: Path) -> list[str]:
    """Find problems in the lock files."""
    return [f"{file.relative_to(root)}: {wrong}" for file in lock_files(root) for wrong in problems(file.read_text())]


def check_code(root: Path) -> list[Finding]:
    """Find unsafe code that is not in `ALLOWED`."""
    return [found for found in search(root, SEARCHED) if (found.file, found.name) not in ALLOWED]


def read_advisories(report: str, into: Advisories) -> None:
    """Parse a JSON report from pip-audit, and add it to the collected advisories.

    Each package's entry is checked, because pip-audit exits with 0 even if it could not audit any package.

    Raises:
        ValueError: the text is not a pip-audit report.
    """
    for package in json.loads(report)["dependencies"]:
        if "skip_reason" in package:
            into.unknown[package["name"]] = package["skip_reason"]
        elif package["vulns"]:
            into.vulnerable[f"{package['name']} {package['version']}"] = [vuln["id"] for vuln in package["vulns"]]
        else:
            into.audited += 1


def ask_advisories(files: Sequence[Path]) -> Advisories:
    """Query pip-audit for every package in the lock files."""
    found = Advisories()
    for file in files:
        command = [program_here("pip-audit"), "--requirement", str(file), "--require-hashes", "--disable-pip"]
        done = _run([*command, "--format", "json", "--progress-spinner", "off"])
        try:
            read_advisories(done.stdout, found)
        except ValueError, KeyError, TypeError:
            reason = (done.stderr.strip().splitlines() or ["pip-audit printed nothing"])[-1]
            found.unknown |= {pin.name: reason for pin in pins(file.read_text())}
    return found


def write_bill(lock: Path, target: Path) -> int:
    """Write a CycloneDX bill of materials for a lock file. Returns the number of components.

    Raises:
        RuntimeError: the generator failed, or a package is missing from the result.
    """
    target.parent.mkdir(parents=True, exist_ok=True)
    command = [
        program_here("cyclonedx-py"),
        "requirements",
        "--output-reproducible",
        "--pyproject",
        str(ROOT / "pyproject.toml"),
    ]
    done = _run([*command, "--output-file", str(target), str(lock)])
    if done.returncode != 0:
        raise RuntimeError(f"cannot create the bill of materials of {lock.name}: {done.stderr.strip()[-400:]}")
    bill: dict[str, Any] = json.loads(target.read_text())
    listed = {(component["name"].lower(), component["version"]) for component in bill["components"]}
    missing = {(pin.name.lower(), pin.version) for pin in pins(lock.read_text())} - listed
    if missing:
        raise RuntimeError(f"the bill of {lock.name} leaves out {sorted(missing)}")
    return len(listed)


def main(arguments: list[str] | None = None) -> int:
    """Run all checks. Returns the exit code."""
    parser = argparse.ArgumentParser(prog="python -m deploy.local.audit", description="Audit the supply chain.")
    parser.add_argument(
        "--offline", action="store_true", help="succeed even if the advisory database cannot be reached"
    )
    offline = parser.parse_args(arguments).offline
    files, wrong, unsafe = lock_files(ROOT), check_locks(ROOT), check_code(ROOT)
    bills = {lock: write_bill(ROOT / lock, ROOT / f"out/sbom/{Path(lock).stem}.cdx.json") for lock in SHIPPED}
    advisories = ask_advisories(files)
    _explain(wrong, unsafe, advisories)
    packages = sum(len(pins(file.read_text())) for file in files)
    print(
        f"audit: locks={len(files)} packages={packages} unlocked={len(wrong)} unsafe={len(unsafe)} "
        f"advisories={advisories} sbom_components={sum(bills.values())} sbom=out/sbom"
    )
    if wrong or unsafe or advisories.vulnerable:
        return WRONG
    return UNKNOWN if advisories.unknown and not offline else CLEAN


def _explain(wrong: list[str], unsafe: list[Finding], advisories: Advisories) -> None:
    for line in (*wrong, *unsafe):
        print(f"wrong: {line}", file=sys.stderr)
    for package, identifiers in advisories.vulnerable.items():
        print(f"vulnerable: {package}: {', '.join(identifiers)}", file=sys.stderr)
    if advisories.unknown:
        reason = next(iter(advisories.unknown.values()))
        print(
            f"the advisory database did not answer for {len(advisories.unknown)} packages, so they may be "
            f"vulnerable: run this where it can be reached. Its error: {reason}",
            file=sys.stderr,
        )


def _run(command: Sequence[str]) -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, check=False, capture_output=True, text=True, timeout=_TIMEOUT_S)


if __name__ == "__main__":
    sys.exit(main())
