"""Tests that the C kernels are built if possible, never block installation, and pass the sanitizers."""

import os
import shutil
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

import hatch_build
from tests.support.kernels import library_of

pytestmark = pytest.mark.slow
ROOT = Path(__file__).parents[2]
LOCATE = f"""
import heimdall
from heimdall.dsp.kernels import chosen_kernels
fix = heimdall.locate(heimdall.load({str(ROOT / "examples/scene.sigmf-meta")!r}))
print(heimdall.__file__, chosen_kernels().library is not None, round(fix.position.latitude))
"""


def python(*arguments, cwd=ROOT, **variables):
    """Run Python in a subprocess with extra environment variables."""
    environment = os.environ | {"HEIMDALL_KERNELS": "auto"} | variables
    command = [sys.executable, *arguments]
    return subprocess.run(command, cwd=cwd, env=environment, capture_output=True, text=True, check=False)


@pytest.fixture(scope="module")
def sdist(tmp_path_factory):
    """Build and unpack the source distribution, and return its folder."""
    folder = tmp_path_factory.mktemp("sdist")
    python("-m", "hatchling", "build", "-t", "sdist", "-d", folder).check_returncode()
    shutil.unpack_archive(next(folder.glob("*.tar.gz")), folder / "unpacked")
    return next((folder / "unpacked").iterdir())


@pytest.mark.parametrize("compiler", ["cc", "no-such-compiler", "false"])
def test_wheel_built_from_the_sdist_works_with_or_without_a_compiler(sdist, tmp_path, compiler):
    """The kernels compile without warnings. Without a working compiler, the build gives a pure Python wheel."""
    works = compiler == "cc" and library_of("portable") is not None
    built = python("-m", "hatchling", "build", "-t", "wheel", "-d", tmp_path, cwd=sdist, CC=compiler, CFLAGS="-Werror")
    assert (built.returncode, "were not built" in built.stderr) == (0, not works), built.stderr
    (wheel,) = tmp_path.glob("*.whl")
    assert ("cp311-abi3" if works else "py3-none-any") in wheel.name
    with zipfile.ZipFile(wheel) as archive:
        archive.extractall(tmp_path)
    ran = python("-c", LOCATE, cwd=tmp_path)
    assert ran.stdout.split() == [str(tmp_path / "heimdall/__init__.py"), str(works), "45"], ran.stderr
    if not works:
        doctor = python(
            "-c", "from heimdall.cli import app; app()", "doctor", "--only", "machine", "--json", cwd=tmp_path
        )
        assert "kernels were not built" in doctor.stdout
        assert "--no-binary heimdall-worker" in doctor.stdout, "pip would install the pure wheel again"
        worker = python(
            "-m", "worker", cwd=tmp_path, HEIMDALL_KERNELS="compiled", HEIMDALL_AMQP_URL="amqp://127.0.0.1:1"
        )
        assert (worker.returncode, "kernels were not built" in worker.stdout + worker.stderr) == (2, True)


def test_build_that_requires_compiled_kernels_fails_without_a_compiler(tmp_path):
    """With `HEIMDALL_KERNELS=compiled`, the build fails if there is no compiler.

    CI and the Docker image rely on this.
    """
    built = python("-m", "hatchling", "build", "-t", "wheel", "-d", tmp_path, CC="no-cc", HEIMDALL_KERNELS="compiled")
    assert (built.returncode, "cannot run no-cc" in built.stderr) == (1, True)


@pytest.mark.parametrize("flag", ["-ffast-math", "-Ofast", "-ffinite-math-only"])
def test_flags_that_remove_the_checks_for_nan_are_refused(tmp_path, monkeypatch, flag):
    """With such a flag in `CFLAGS`, nothing is built, and the message names it."""
    library_of("portable")
    monkeypatch.setenv("CFLAGS", f"{flag} -fsyntax-only")
    with pytest.raises(hatch_build.BuildFailed, match=f"remove .*{flag}.* from CFLAGS"):
        hatch_build.compile_kernels(tmp_path)


def runtime_library(name):
    """Return the path of a compiler runtime library, or skip the test if it is missing."""
    path = subprocess.check_output(["cc", f"-print-file-name={name}"], text=True).strip()
    if not Path(path).is_absolute():
        pytest.skip(f"the compiler has no {name}")
    return path


@pytest.mark.timeout(900)
@pytest.mark.long
def test_kernel_tests_and_job_fuzzer_pass_under_sanitizers(sdist):
    """AddressSanitizer and UBSan find no error in the kernels. Any finding would abort the process."""
    library_of("portable")
    # The sanitizer must find C++'s exceptions, which ONNX Runtime throws, when it starts.
    preloaded = f"{runtime_library('libasan.so')} {runtime_library('libstdc++.so.6')}"
    flags = ["-O1", "-fsanitize=address,undefined,float-cast-overflow", "-fno-sanitize-recover=all"]
    hatch_build.compile_kernels(sdist / hatch_build.PACKAGE, flags)
    variables = {"LD_PRELOAD": preloaded, "ASAN_OPTIONS": "detect_leaks=0:allocator_may_return_null=1"}

    def sanitized(*arguments):
        ran = python(*arguments, cwd=sdist, PYTHONPATH=str(sdist), **variables)
        assert ran.returncode == 0, ran.stdout[-4000:] + ran.stderr[-4000:]
        return ran.stdout

    assert str(sdist) in sanitized("-c", "from heimdall.dsp.kernels import chosen_kernels; print(chosen_kernels())")
    sanitized("-m", "pytest", "-q", "-s", "tests/unit/dsp/test_kernels.py")
    sanitized(
        "-m",
        "tests.fuzz",
        "--inputs=3000",
        "--minutes-per-target=0",
        "--processes=1",
        "--targets",
        "iq",
        "sigmf",
        "json",
    )
