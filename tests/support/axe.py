"""Helpers that check a web page for accessibility problems with the npm package axe-core."""

import base64
import hashlib
import shutil
import subprocess
import tarfile
from pathlib import Path
from typing import Any

import pytest
from selenium import webdriver

PACKAGE = "axe-core@4.14.1"
SHA512 = "FHfa+lmNjQZfJz1q8wKqIDwC6DExcHt/pkjNQb09a3NPjCKg2rhu5qb2S4r76ASyFNNtuFooJpZe37OgudVGtQ=="
"""Hash of the package in the npm registry (`npm view axe-core@4.14.1 dist.integrity`)."""
STANDARDS = ("wcag2a", "wcag2aa", "wcag21a", "wcag21aa", "wcag22aa", "best-practice")
TIMEOUT_S = 120


def axe_source(folder: Path) -> str:
    """Download axe-core and return its JavaScript source. Skip the test if npm cannot provide it."""
    npm = shutil.which("npm")
    if npm is None:
        pytest.skip("npm is not installed, which gives axe-core")
    packed = subprocess.run([npm, "pack", PACKAGE], cwd=folder, capture_output=True, check=False, timeout=TIMEOUT_S)
    if packed.returncode:
        pytest.skip(f"npm gives no {PACKAGE}: {packed.stderr.decode(errors='replace')[-300:]}")
    archive = next(folder.glob("axe-core-*.tgz"))
    assert base64.b64encode(hashlib.sha512(archive.read_bytes()).digest()).decode() == SHA512
    with tarfile.open(archive) as files:
        script = files.extractfile("package/axe.min.js")
        assert script is not None
        return script.read().decode()


def violations(driver: webdriver.Chrome, source: str) -> str:
    """Return the current page's accessibility violations, one per line, with the rule and affected elements."""
    driver.execute_script(source)
    problems: list[dict[str, Any]] = driver.execute_async_script(
        "const done = arguments[1]; axe.run(document, { runOnly: arguments[0] }).then((r) => done(r.violations))",
        list(STANDARDS),
    )
    return "\n".join(
        f"{rule['id']}: {rule['help']}: {[node['html'][:200] for node in rule['nodes']]}" for rule in problems
    )
