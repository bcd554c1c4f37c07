"""Rules for combining command-line options, so that no option is silently ignored."""

from collections.abc import Collection, Iterator
from typing import Final, NamedTuple


class Rule(NamedTuple):
    """A rule for options that require another option or conflict with one. Names are separated by spaces.

    Attributes:
        needs: options of which at least one must also be given.
        is_harmless: whether a violation is only a warning. This applies if the result is unaffected, or if an earlier
            release accepted the combination, because scripts may rely on that.
    """

    commands: str
    options: str
    why: str
    needs: str = ""
    not_with: str = ""
    is_harmless: bool = False


_OF_RECORDINGS: Final = (
    "--rate --datatype --channels --bits --verify --resample --ci16 "
    "--time --band --capture --each-capture --start --duration --samples --part"
)
RULES: Final = (
    Rule("locate calibrate", _OF_RECORDINGS, "it is for recordings", not_with="--arrivals", is_harmless=True),
    Rule("locate", "--window-ms", "it is for recordings", not_with="--arrivals"),
    Rule("locate", "--all", "a table of times of arrival has no band", not_with="--arrivals"),
    Rule("locate", "--stationary", "it pools time stamps, and gains nothing on IQ", needs="--arrivals"),
    Rule("locate", "--stationary", "tracks are for transmitters that move", not_with="--tracks"),
    Rule("locate", "--watch", "for a stream of time stamps, give --arrivals -", not_with="--arrivals"),
    Rule("locate calibrate", "--tick-rate --counter-period", "it is for time stamps", "--arrivals", is_harmless=True),
    Rule("locate publish", "--min-snr", "it limits the search for every transmitter", needs="--all"),
    Rule("locate publish", "--height-sigma", "give both, such as --height 10km", needs="--height --arrivals"),
    Rule("locate", "--window-ms", "choose one", not_with="--all"),
    Rule("locate publish", "--truth", "it is the place of one transmitter", not_with="--all"),
    Rule("locate", "--job-id", "it names one job", not_with="--watch"),
    Rule("locate", "--each-capture", "that takes one capture of a recording", not_with="--capture --job-id --watch"),
    Rule("locate", "--journal", "it records the groups of a watched folder", needs="--watch"),
    Rule("locate", "--duration", "choose one", not_with="--samples"),
    Rule("calibrate", "--height --height-sigma --propagation", "give the height in --at", is_harmless=True),
    Rule("locate", "--wait --together", "it is for watched folders", needs="--watch", is_harmless=True),
    Rule("publish", "--wait", "it is for files that are combined", needs="--together", is_harmless=True),
    Rule("publish", "--claims-above", "there is no store", needs="--claims", is_harmless=True),
    Rule("locate publish", "--ci16 --ask", "each emission is a small job", not_with="--all", is_harmless=True),
    Rule(
        "locate evaluate",
        "--amqp-url --timeout --concurrency --priority",
        "no worker is asked",
        "",
        "--local --model",
        True,
    ),
    Rule("locate evaluate", "--routing-key", "it chooses the workers of a model", not_with="--local --model"),
    Rule("evaluate", "--contract", "workers use the contract of their version", needs="--model --local"),
    Rule("evaluate", "--tracking-uri", "it is for a model in MLflow", needs="--model", is_harmless=True),
    Rule("locate", "--truth", "it is for workers; --mark shows a fix's distance", "", "--local --model", True),
    Rule("locate follow result", "--stale", "it is for Cursor on Target", needs="--cot", is_harmless=True),
    Rule("locate follow result", "--shared-error", "it is for tracks", needs="--tracks", is_harmless=True),
)


def objections(command: str, given: Collection[str]) -> Iterator[tuple[str, bool]]:
    """Yield an error message for each option that was given but would have no effect.

    Each message comes with a flag that says whether to treat it as only a warning.

    Only the first violated rule is reported for each option.
    """
    if "--watch" in given and "--all" in given:  # A monitor always has tracks.
        given = [*given, "--tracks"]
    named: set[str] = set()
    for rule in (rule for rule in RULES if command in rule.commands.split()):
        needs, conflicts = rule.needs.split(), [name for name in rule.not_with.split() if name in given]
        if conflicts:
            where = f"with {conflicts[0]}"
        elif needs and not set(needs).intersection(given):
            where = f"without {needs[0]}"
        elif needs or rule.not_with:
            continue
        else:
            where = "here"
        verdict = "has no effect" if rule.is_harmless else "does not apply"
        for name in rule.options.split():
            if name in given and name not in named:
                named.add(name)
                yield f"{name} {verdict} {where}: {rule.why}", rule.is_harmless
