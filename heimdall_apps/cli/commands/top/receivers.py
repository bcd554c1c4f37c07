"""Merge the workers' figures of each receiver, and lay them out for `heimdall top`."""

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from statistics import fmean
from typing import Final, NamedTuple

from heimdall.wire.control import CommandReply, ReceiverFigures
from heimdall.wire.text import printable

COLUMNS: Final = ("receiver", "takes part", "detects", "excluded", "level dB", "residual ns", "health")
SHOWN: Final = 20
"""Number of receivers that fit on a screen. Those with a fault come first, and `--json` has all."""
_AVERAGED: Final = ("takes_part", "detects", "excluded", "level_db", "residual_ns")


class Receiver(NamedTuple):
    """A receiver's name, and the model whose workers know it. Each model's receivers are judged separately."""

    name: str
    model: str | None


def merged(replies: Iterable[CommandReply]) -> dict[Receiver, ReceiverFigures]:
    """Return the fleet's figures of each receiver, faulty receivers first. A fault counts if any worker finds it."""
    reports: dict[Receiver, list[ReceiverFigures]] = defaultdict(list)
    for reply in replies:
        for name, figures in (reply.receivers or {}).items():
            reports[Receiver(name, reply.model)].append(figures)
    fleet = {receiver: _merge(parts) for receiver, parts in reports.items()}
    return dict(sorted(fleet.items(), key=lambda entry: (not entry[1].faults, entry[0].name, entry[0].model or "")))


def titled(fleet: Mapping[Receiver, ReceiverFigures]) -> dict[str, ReceiverFigures]:
    """Name the receivers for the screen. One whose name several models know is shown as `name (model)`."""
    models = Counter(receiver.name for receiver in fleet)
    return {name if models[name] == 1 else f"{name} ({model})": figures for (name, model), figures in fleet.items()}


def _merge(parts: Sequence[ReceiverFigures]) -> ReceiverFigures:
    known = {name: [value for part in parts if (value := getattr(part, name)) is not None] for name in _AVERAGED}
    return ReceiverFigures(
        jobs=sum(part.jobs for part in parts),
        faults={kind: detail for part in parts for kind, detail in part.faults.items()},
        **{name: fmean(values) if values else None for name, values in known.items()},
    )


def rows(receivers: Mapping[str, ReceiverFigures]) -> list[list[str]]:
    """Return the cells of the first `SHOWN` receivers."""
    return [
        [
            printable(name),
            *(_cell(share, ".0%") for share in (figures.takes_part, figures.detects, figures.excluded)),
            _cell(figures.level_db, "+.1f"),
            _cell(figures.residual_ns, "+,.0f"),
            printable(", ".join(figures.faults)) or "ok",
        ]
        for name, figures in list(receivers.items())[:SHOWN]
    ]


def _cell(value: float | None, form: str) -> str:
    return "-" if value is None else format(value, form)
