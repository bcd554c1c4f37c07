"""Rules for combining command-line options, so that no option is silently ignored."""

from collections.abc import Collection, Iterator
from typing import Final, NamedTuple


class Rule(NamedTuple):
    """A rule for options that require another option or conflict with one. Names are separated by spaces.

    Attributes:
        needs: options of which at least one must also be given.
        is_harmless: whether a violation is only a warning.
    """

    commands: str
    options: str
    why: str
    needs: str = ""
    not_with: str = ""
    is_harmless: bool = False


_OF_RECORDINGS: Final = (
    "--rate --datatype --channels --bits --verify --resample --ci16 "
    "--time --band --capture --each-capture --start --duration --samples --part --in-order"
)
RULES: Final = (
    Rule(
        "locate calibrate", _OF_RECORDINGS, "it applies only to IQ recordings", not_with="--arrivals", is_harmless=True
    ),
    Rule("locate", "--window-ms", "it applies only to IQ recordings", not_with="--arrivals"),
    Rule("locate", "--all", "it searches a band, which needs IQ recordings", not_with="--arrivals"),
    Rule("locate", "--stationary", "it applies only to timestamps, not to IQ recordings", needs="--arrivals"),
    Rule("locate", "--stationary", "tracks are for transmitters that move", not_with="--tracks"),
    Rule("locate", "--watch", "to follow a stream of timestamps, pipe it into --arrivals -", not_with="--arrivals"),
    Rule(
        "locate calibrate",
        "--tick-rate --counter-period",
        "it applies only to tables of timestamps",
        "--arrivals",
        is_harmless=True,
    ),
    Rule("locate publish", "--min-snr", "it sets the threshold of the search for all transmitters", needs="--all"),
    Rule(
        "locate publish", "--height-sigma", "also give the height, such as --height 10km", needs="--height --arrivals"
    ),
    Rule("locate", "--window-ms", "choose one", not_with="--all"),
    Rule("locate publish", "--truth", "a ground truth is the position of a single transmitter", not_with="--all"),
    Rule("locate", "--labels", "it selects among stored task folders", not_with="--arrivals --watch"),
    Rule("locate", "--job-id", "a job id names a single job", not_with="--watch"),
    Rule(
        "locate",
        "--each-capture",
        "the second option allows only one capture per recording",
        not_with="--capture --job-id --watch",
    ),
    Rule(
        "locate", "--journal", "the journal records which files of a watched folder have been located", needs="--watch"
    ),
    Rule(
        "locate publish",
        "--in-order",
        "watched folders deliver their files in no order, so these must have their receivers' names",
        not_with="--watch",
    ),
    Rule("locate", "--duration", "choose one", not_with="--samples"),
    Rule(
        "calibrate",
        "--height --height-sigma --propagation",
        "give the reference's height as the third value of --at",
        is_harmless=True,
    ),
    Rule("locate", "--wait", "it applies only to watched folders", needs="--watch", is_harmless=True),
    Rule("publish", "--together", "it applies only to watched folders", needs="--watch", is_harmless=True),
    Rule(
        "publish",
        "--wait",
        "it sets how long to wait for the other receivers' files",
        needs="--together",
        is_harmless=True,
    ),
    Rule(
        "publish",
        "--claims-above",
        "it sets the size above which jobs go to the claim-check store",
        needs="--claims",
        is_harmless=True,
    ),
    Rule(
        "locate publish",
        "--ci16 --ask",
        "it applies only when whole recordings or windows are sent, but --all sends single emissions",
        not_with="--all",
        is_harmless=True,
    ),
    Rule(
        "locate evaluate",
        "--amqp-url --timeout --concurrency --priority",
        "the jobs run in this process, without a broker or a worker",
        "",
        "--local --model",
        True,
    ),
    Rule(
        "locate evaluate",
        "--routing-key",
        "it selects workers, but the jobs run in this process",
        not_with="--local --model",
    ),
    Rule(
        "locate evaluate",
        "--contract",
        "the jobs then go to workers, which use their own model's contract",
        needs="--model --local",
    ),
    Rule("locate evaluate", "--contract-from", "it applies only to a version in MLflow", needs="--model"),
    Rule(
        "locate evaluate", "--tracking-uri", "it applies only to a model in MLflow", needs="--model", is_harmless=True
    ),
    Rule(
        "locate",
        "--truth",
        "only workers use a ground truth; to see a fix's distance from a known position, give --mark",
        "",
        "--local --model",
        True,
    ),
    Rule(
        "locate follow result",
        "--stale",
        "it sets the lifetime of Cursor on Target events",
        needs="--cot",
        is_harmless=True,
    ),
    Rule(
        "result",
        "--session --since --until --model-version --limit",
        "it selects among the recent results",
        needs="--recent",
    ),
    Rule("result", "--wait", "to wait for new results, use `heimdall follow`", not_with="--recent"),
    Rule("locate follow result", "--shared-error", "it applies only to tracks", needs="--tracks", is_harmless=True),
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
        verdict = "has no effect" if rule.is_harmless else "cannot be used"
        for name in rule.options.split():
            if name in given and name not in named:
                named.add(name)
                yield f"{name} {verdict} {where}: {rule.why}", rule.is_harmless
