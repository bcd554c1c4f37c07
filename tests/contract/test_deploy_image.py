"""Static checks of deploy/Dockerfile. The image itself is built by `make image`."""

import re
import tomllib
from fnmatch import fnmatch

from deploy.local.image import TARGETS, TRIALS, Image
from heimdall_apps.cli.command_table import COMMANDS
from tests.support.checkout import ROOT
from tests.support.composed import SERVICES
from worker.config import ENV_PREFIX, Settings

TEXT = (ROOT / "deploy/Dockerfile").read_text(encoding="utf-8").replace("\\\n", " ")
ADMITTED = [
    line[1:] for line in (ROOT / ".dockerignore").read_text(encoding="utf-8").splitlines() if line.startswith("!")
]


def test_copied_files_exist_in_the_build_context() -> None:
    """Every COPY source exists and is not excluded by .dockerignore."""
    for words in (line.split()[1:-1] for line in TEXT.splitlines() if re.match(r"COPY (?!--from)", line)):
        for word in words:
            path = word.removeprefix("./")
            assert (ROOT / path).exists(), path
            assert any(fnmatch(path, pattern) for pattern in ADMITTED), path


def test_every_package_is_copied() -> None:
    """The Dockerfile copies every package of the wheel, because the build would silently omit a missing one."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))
    for package in project["tool"]["hatch"]["build"]["targets"]["wheel"]["only-include"]:
        assert f"COPY {package} ./{package}\n" in TEXT


def test_all_dependencies_are_installed_with_pinned_hashes() -> None:
    """Each `pip install` installs either a lock file with hashes or Heimdall's own wheel.

    No step lets pip resolve dependencies.
    """
    installs = re.findall(r"pip install ([^&\n]+)", TEXT)
    assert installs
    assert all(re.match(r".*--no-deps (--require-hashes -r /locks/|--no-index )", words) for words in installs)


def test_image_includes_the_dependencies_of_all_its_commands() -> None:
    """The worker image's lock file includes the optional dependencies of every command.

    It also includes HDF5 support, which is needed for recordings uploaded to the gateway.
    """
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    of_commands = {extra for command in COMMANDS.values() for extra in command.extras}
    extras = {"gateway", "hdf5", *of_commands} - {"up", "record"}  # The image starts no servers, and records nothing.
    needed = {re.match(r"[\w-]+", line)[0] for extra in extras for line in project["optional-dependencies"][extra]}
    lock = (ROOT / "requirements/worker.lock").read_text(encoding="utf-8")
    needed |= {re.match(r"[\w-]+", line)[0] for line in project["optional-dependencies"]["local"]}  # Part of `worker`.
    assert needed - {project["name"]} <= set(re.findall(r"^([\w-]+)==", lock, re.MULTILINE))


def test_every_build_target_has_a_smoke_test() -> None:
    """Every build target has a smoke test in deploy/local/image.py, and the default target is the worker."""
    stages = re.findall(r"^FROM \S+ AS (\S+)", TEXT, re.MULTILINE)
    assert set(TARGETS) <= set(stages)
    assert set(TRIALS) == set(TARGETS)
    assert TEXT.endswith("\nFROM worker\n")


def test_no_cpu_image_is_below_a_gpu_stage() -> None:
    """Without BuildKit, Docker builds every stage above its target, and CUDA takes gigabytes."""
    for target in ("worker", "mlflow"):
        above, _ = re.split(rf"^FROM \S+ AS {target}$", TEXT, flags=re.MULTILINE)
        assert "gpu.lock" not in above, target


def test_the_workers_user_owns_the_state_folder() -> None:
    """Docker gives a new volume the owner of the image's folder; without that folder, it would belong to root."""
    folder = SERVICES["worker"]["environment"]["HEIMDALL_STATE_DIR"]
    assert f"install -d -o heimdall -g heimdall {folder}\n" in TEXT
    assert SERVICES["worker"]["volumes"] == [f"worker:{folder}"]


def test_images_use_numeric_user_ids_and_exec_form_entrypoints() -> None:
    """The images use numeric user ids and exec-form entrypoints.

    A numeric id lets Kubernetes verify that the user is not root. The exec form lets signals reach the program.
    """
    assert re.findall(r"^USER (\S+)", TEXT, re.MULTILINE) == ["10002", "10001"]
    assert all(words.startswith('["') for words in re.findall(r"^ENTRYPOINT (.*)", TEXT, re.MULTILINE))
    assert "/health/live" in TEXT


def test_dockerfile_sets_only_known_heimdall_variables() -> None:
    """Every `HEIMDALL_` variable in the Dockerfile is a real setting."""
    named = {name.removeprefix(ENV_PREFIX).lower() for name in re.findall(rf"{ENV_PREFIX}[A-Z_]+", TEXT)}
    assert named <= Settings.model_fields.keys()


def test_image_check_detects_a_misconfigured_image() -> None:
    """The image check reports a root user, a shell entrypoint and a missing health check."""
    right = {"User": "10001", "Entrypoint": ["python", "-m", "worker"], "Healthcheck": {"Test": ["CMD", "true"]}}
    assert Image.read({"Docker": {"config": right}}).problems() == []
    for change in ({"User": ""}, {"User": "0"}, {"Entrypoint": ["/bin/sh", "-c", "x"]}, {"Healthcheck": None}):
        assert len(Image.read({"Docker": {"config": right | change}}).problems()) == 1
