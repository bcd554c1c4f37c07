"""Coverage-guided fuzzing: atheris (libFuzzer) runs one target per process, and several processes at a time.

`python -m tests.fuzz.guided TARGET [libFuzzer options] [corpus directories]` is one such process.
"""

import re
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from tests.fuzz.corpus import CORPUS, OUT
from tests.fuzz.limits import Failure, confine

_MODULE: Final = "tests.fuzz.guided"
MAX_LEN: Final = 4096
TIMEOUT_S: Final = 25
"""Wall-clock time limit for one input."""
_GRACE_S: Final = 120.0
"""A fuzzer hangs if it logs nothing for its whole search time and this much more."""
_EXECUTED: Final = re.compile(r"stat::number_of_executed_units:\s*(\d+)")
_UNCAUGHT: Final = re.compile(r"=== Uncaught Python exception: ===\s*(.*)")
_KINDS: Final = {"crash": "crash", "timeout": "hang"}


@dataclass(frozen=True, slots=True)
class Guided:
    """The result of one coverage-guided fuzzing run.

    Attributes:
        inputs: number of inputs that were run.
        failure: what ended the run early, or None.
    """

    inputs: int
    failure: Failure | None


class Hunt:
    """A running fuzzing process.

    Args:
        target: name of the target.
        seconds: time to search for failures.
        seed: seed of the random generator.
    """

    def __init__(self, target: str, seconds: int, seed: int) -> None:
        self._target = target
        self._artifacts = OUT / "found" / target
        self._log = OUT / f"{target}.log"
        new_corpus = OUT / "corpus" / target
        for directory in (self._artifacts, new_corpus, CORPUS / target):
            directory.mkdir(parents=True, exist_ok=True)
        for old in self._artifacts.iterdir():
            old.unlink()
        options = [
            f"-max_total_time={seconds}",
            f"-seed={seed}",
            f"-max_len={MAX_LEN}",
            f"-timeout={TIMEOUT_S}",
            "-rss_limit_mb=0",  # It reads a peak that Linux carries over from the parent. `confine` limits the memory.
            f"-artifact_prefix={self._artifacts}/",
            "-print_final_stats=1",
        ]
        command = [sys.executable, "-m", _MODULE, target, *options, str(new_corpus), str(CORPUS / target)]
        self._silence_s = seconds + _GRACE_S
        with self._log.open("wb") as log:
            self._process = subprocess.Popen(command, stdout=log, stderr=subprocess.STDOUT, stdin=subprocess.DEVNULL)

    def result(self) -> Guided:
        """Wait for the fuzzer and return its result. A fuzzer that falls silent is killed and reported as a hang."""
        if not self._ends():
            self.stop()
            return Guided(0, Failure("hang", self._target, b"", f"the process did not end; see {self._log}"))
        text = self._log.read_text(errors="replace")
        executed = _EXECUTED.search(text)
        inputs = int(executed[1]) if executed else 0
        failure = self._found(text)
        if failure is None and (self._process.returncode or not inputs):
            failure = Failure("crash", self._target, b"", f"exit code {self._process.returncode}; see {self._log}")
        return Guided(inputs, failure)

    def stop(self) -> None:
        """Kill the fuzzer process."""
        self._process.kill()
        self._process.wait()

    def _ends(self) -> bool:
        """Wait for as long as the log grows. On a busy machine, instrumenting the imports alone takes minutes."""
        logged = -1
        while (size := self._log.stat().st_size) > logged:
            logged = size
            with suppress(subprocess.TimeoutExpired):
                self._process.wait(self._silence_s)
                return True
        return False

    def _found(self, text: str) -> Failure | None:
        for path in sorted(self._artifacts.iterdir()):
            kind = _KINDS.get(path.name.split("-")[0])
            if kind is not None:
                message = _UNCAUGHT.search(text)
                return Failure(kind, self._target, path.read_bytes(), message[1] if message else f"see {self._log}")  # type: ignore[arg-type]
        return None


def hunt_all(names: Sequence[str], seconds: int, at_once: int, seed: int) -> dict[str, Guided]:
    """Fuzz each target for `seconds`, `at_once` of them at a time."""
    results: dict[str, Guided] = {}
    for start in range(0, len(names), at_once):
        hunts = {name: Hunt(name, seconds, seed) for name in names[start : start + at_once]}
        try:
            for name, hunt in hunts.items():
                results[name] = hunt.result()
        finally:
            for hunt in hunts.values():
                hunt.stop()
    return results


def save(names: Sequence[str]) -> None:
    """Add a minimal set of new coverage-increasing inputs to the corpus, using libFuzzer's merge mode."""
    for name in names:
        command = [sys.executable, "-m", _MODULE, name, "-merge=1", f"-max_len={MAX_LEN}"]
        subprocess.run([*command, str(CORPUS / name), str(OUT / "corpus" / name)], check=True, capture_output=True)


def _main(argv: list[str]) -> None:
    import atheris  # type: ignore[import-untyped]  # noqa: PLC0415 - instruments what is imported after it

    with atheris.instrument_imports(include=["worker", "heimdall", "heimdall_apps", "pamqp", "tests.fuzz.targets"]):
        from tests.fuzz.targets import TARGETS  # noqa: PLC0415 - see above
    from tests.fuzz.structured import quiet  # noqa: PLC0415 - imports the targets

    quiet()
    target = TARGETS[argv[1]]

    def run_input(data: bytes) -> None:
        target.run(data)

    # To merge, libFuzzer starts itself again through a shell, so its name must be a complete command.
    atheris.Setup([f"{sys.executable} -m {_MODULE} {target.name}", *argv[2:]], run_input)
    confine()
    atheris.Fuzz()


if __name__ == "__main__":
    _main(sys.argv)
