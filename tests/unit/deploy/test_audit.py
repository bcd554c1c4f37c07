import json

import pytest

from deploy.local import audit
from deploy.local.audit import CLEAN, ROOT, UNKNOWN, WRONG, Advisories, check_code, check_locks, main, read_advisories
from deploy.local.locks import lock_files, pins, problems
from deploy.local.unsafe_code import findings, search

HASH = "--hash=sha256:" + "a" * 64
GOOD = f"# made by a tool\nnumpy==2.4.6 \\\n    {HASH} \\\n    {HASH}\n    # via scipy\nredis[hiredis]==8.1 {HASH}\n"


def test_project_lock_files_pin_every_package() -> None:
    """Every package has a version and a hash, and no URL."""
    assert len(lock_files(ROOT)) >= 5
    assert check_locks(ROOT) == []


def test_project_contains_no_unsafe_code_execution() -> None:
    """The code uses no pickle, eval or shell, apart from listed exemptions that are all still needed."""
    assert check_code(ROOT) == []
    found = {(finding.file, finding.name) for finding in search(ROOT, audit.SEARCHED)}
    assert audit.ALLOWED.keys() <= found


def test_pins_are_parsed_across_line_continuations() -> None:
    """The parser reads each package's name, version and number of hashes."""
    assert [(pin.name, pin.version, pin.hashes) for pin in pins(GOOD)] == [("numpy", "2.4.6", 2), ("redis", "8.1", 1)]
    assert problems(GOOD) == []


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("numpy>=2", "not pinned"),
        ("numpy==2.4.6", "has no hash"),
        (f"numpy==2.4.6 {HASH[:-1]}", "has no hash"),
        ("--index-url https://registry.invalid/simple", "names a place"),
        ("-i http://registry.invalid", "names a place"),
        (f"numpy @ https://registry.invalid/numpy.whl {HASH}", "names a place"),
        ("# from https://registry.invalid/simple", "names a place"),
        ("-e git+ssh://somewhere/numpy", "names a place"),
    ],
)
def test_lock_file_problems_are_reported(line: str, message: str) -> None:
    """Version ranges, missing or short hashes, and registry URLs (even in comments) are all reported."""
    assert any(message in problem for problem in problems(f"{GOOD}{line}\n"))


def test_empty_lock_file_is_reported() -> None:
    """An empty file must not count as clean."""
    assert problems("# nothing\n") == ["it names no package"]


@pytest.mark.parametrize(
    "source",
    [
        "import pickle",
        "from pickle import loads",
        "import joblib as j",
        "def f():\n    import cloudpickle",
        "np.load(path)",
        "numpy.load(path, allow_pickle=True)",
        "np.lib.format.read_array(f, allow_pickle=wanted)",
        "torch.load(path)",
        "yaml.load(text, Loader=yaml.Loader)",
        "mlflow.pyfunc.load_model(uri)",
        "eval(text)",
        "subprocess.run(text, shell=True)",
        "os.system(text)",
        "__import__(name)",
    ],
)
def test_unsafe_code_is_found(source: str) -> None:
    """Each way of unpickling, evaluating code or invoking a shell produces a finding."""
    assert list(findings(source))


@pytest.mark.parametrize(
    "source", ["np.load(path, allow_pickle=False)", "yaml.safe_load(text)", "json.loads(text)", "re.compile(text)"]
)
def test_safe_code_is_not_reported(source: str) -> None:
    """Safe ways to read data are accepted."""
    assert not list(findings(source))


SKIPPED = {"name": "numpy", "skip_reason": "Dependency not found on PyPI and could not be audited: numpy (2.4.6)"}
SOUND = {"name": "redis", "version": "8.1.0", "vulns": []}
HOLED = {"name": "yarl", "version": "1.0", "vulns": [{"id": "PYSEC-0000-1", "fix_versions": ["1.1"]}]}


@pytest.mark.parametrize(
    ("packages", "message"),
    [([SOUND], "clean"), ([SOUND, SKIPPED], "unchecked(1-of-2)"), ([SOUND, SKIPPED, HOLED], "1-vulnerable")],
)
def test_package_skipped_by_pip_audit_counts_as_unchecked(packages: list[dict[str, object]], message: str) -> None:
    """A package that pip-audit skipped counts as unchecked, not as safe.

    pip-audit exits with 0 and prints `No known vulnerabilities` even if its database did not respond.
    """
    found = Advisories()
    read_advisories(json.dumps({"dependencies": packages, "fixes": []}), found)
    assert str(found) == message


@pytest.mark.parametrize(
    ("packages", "options", "code"),
    [
        ([SOUND], [], CLEAN),
        ([SKIPPED], [], UNKNOWN),
        ([SKIPPED], ["--offline"], CLEAN),
        ([SKIPPED, HOLED], ["--offline"], WRONG),
    ],
)
def test_exit_code_distinguishes_clean_vulnerable_and_unchecked(
    packages: list[dict[str, object]],
    options: list[str],
    code: int,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    """The audit's exit code distinguishes clean, vulnerable and unchecked packages.

    With `--offline`, unchecked packages cause only a warning.
    """
    found = Advisories()
    read_advisories(json.dumps({"dependencies": packages}), found)
    monkeypatch.setattr(audit, "ask_advisories", lambda _: found)
    monkeypatch.setattr(audit, "write_bill", lambda *_: 1)
    assert main(options) == code
    message = capsys.readouterr()
    assert f"advisories={found} " in message.out
    assert ("they may be vulnerable" in message.err) == (SKIPPED in packages)


def test_bill_of_materials_lists_every_package(tmp_path) -> None:
    """The real CycloneDX tool produces one component for each package in the smallest lock file."""
    lock, target = ROOT / "deploy/requirements/build.lock", tmp_path / "bill.json"
    assert audit.write_bill(lock, target) == len(pins(lock.read_text()))
    assert json.loads(target.read_text())["bomFormat"] == "CycloneDX"
