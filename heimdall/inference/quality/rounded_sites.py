"""Warn of receivers whose coordinates look rounded, unless the arrivals refute that."""

from collections.abc import Iterator
from itertools import compress
from statistics import median

from heimdall.inference.quality.evidence import Evidence
from heimdall.numerics.geo.paths import METRES_PER_NS
from heimdall.numerics.geo.rounding import rounded_positions
from heimdall.wire.warnings import WarningCode


def rounding_warnings(evidence: Evidence, *, is_inconsistent: bool) -> Iterator[tuple[WarningCode, str]]:
    """Yield a warning if the rounding can have moved the fix beyond its ellipse."""
    if (rounded := rounded_positions(evidence.heard_by)) is None:
        return
    heard = [receiver.id for receiver in evidence.heard_by]
    left_out = set(heard) - {receiver.id for receiver in evidence.in_use}
    sigma_m = median(compress(evidence.measured.sigma_ns, evidence.used)) * METRES_PER_NS
    if warning := rounded.warning(heard, left_out, sigma_m, is_inconsistent=is_inconsistent):
        yield rounded.code, warning
