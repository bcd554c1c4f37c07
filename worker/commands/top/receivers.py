"""Merge the workers' figures of each receiver, and lay them out for `heimdall top`."""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from statistics import fmean
from typing import Final

from heimdall.wire.control import CommandReply, ReceiverFigures
from heimdall.wire.text import printable

COLUMNS: Final = ("receiver", "takes part", "detects", "excluded", "level dB", "residual ns", "health")
SHOWN: Final = 20
"""Number of receivers that fit on a screen. Those with a fault come first, and `--json` has all."""
_AVERAGED: Final = ("takes_part", "detects", "excluded", "level_db", "residual_ns")


def merged(replies: Iterable[CommandReply]) -> dict[str, ReceiverFigures]:
    """Return the fleet's figures of each receiver, faulty receivers first. A fault counts if any worker finds it.

    If the workers of several models know the same name, each model's receiver is listed as `name (model)`.
    """
    reports: dict[str, dict[str | None, list[ReceiverFigures]]] = defaultdict(dict)
    for reply in replies:
        for name, figures in (reply.receivers or {}).items():
            reports[name].setdefault(reply.model_name, []).append(figures)
    fleet = {
        name if len(by_model) == 1 else f"{name} ({model})": _merge(parts)
        for name, by_model in reports.items()
        for model, parts in by_model.items()
    }
    return dict(sorted(fleet.items(), key=lambda entry: (not entry[1].faults, entry[0])))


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
