"""Give items their outputs from the cache, and cache the outputs of those that were computed.

The cache is asked twice. A hit on the raw input's digest skips both features and inference. A hit on the features
skips only inference, which helps if the model is slower than the lookup.
"""

from collections.abc import Sequence

from heimdall.inference.features.receiver_rows import ReceiverRows
from heimdall.inference.features.tensors import row_digest
from heimdall.inference.fixes import LocatedItem, RawOutput
from heimdall.inference.runs import Item, Run
from worker.batch.job import Job
from worker.rollout.versions import ModelVersion
from worker.store.cache import FrontEntry, OutputCache, front_key, row_key
from worker.telemetry.metrics import Metrics


class BatchCache:
    """One micro-batch's use of the cache. It keeps each item's keys from the lookup until the output is stored."""

    def __init__(self, cache: OutputCache, metrics: Metrics) -> None:
        self._cache = cache
        self._metrics = metrics
        self._front_keys: dict[Item, bytes] = {}
        self._row_keys: dict[Item, bytes] = {}

    async def recall_by_input(self, jobs: Sequence[Job]) -> None:
        """Give their outputs to the items whose raw input has been seen before."""
        keys = {item: key for job in jobs if job.spec.cache_enabled for item, key in _front_keys(job)}
        if not keys:
            return
        self._front_keys |= keys
        fronts = await self._cache.fronts(list(keys.values()))
        rows = await self._cache.rows([entry.row_key for entry in fronts.values()])
        for item, key in keys.items():
            entry = fronts.get(key)
            row = rows.get(entry.row_key) if entry else None
            self._metrics.cache.labels("front", "hit" if row else "miss").inc()
            if entry is not None and row is not None:
                item.output = RawOutput(ReceiverRows.from_json(entry.assignment), row, entry.clipped, cache_hit=True)
                self._row_keys[item] = entry.row_key

    def hash_features(self, version: ModelVersion, run: Run, rows: range) -> None:
        """Derive the keys of these rows of a run, whose features have been computed. This may run in a thread."""
        for row in rows:
            item = run.items[row]
            if item.job.cache_enabled and item in run.decoded:
                digest = row_digest(run.tensors, row, run.decoded[item][0])
                self._row_keys[item] = row_key(version.cache_scope, digest)

    async def recall_by_features(self, run: Run) -> None:
        """Give their outputs to the items of a run whose features have been seen before."""
        keys = {item: self._row_keys[item] for item in run.items if item in self._row_keys}
        rows = await self._cache.rows(list(keys.values()))
        for item, key in keys.items():
            self._metrics.cache.labels("row", "hit" if key in rows else "miss").inc()
            if key in rows:
                assigned, clipped = run.decoded[item]
                item.output = RawOutput(assigned, rows[key], clipped, cache_hit=True)

    def count_hits(self, jobs: Sequence[Job]) -> None:
        """Record in the metrics how many items of these jobs had their outputs from the cache."""
        outputs = [item.output for job in jobs for item in job.items]
        hits = sum([isinstance(output, RawOutput) and output.cache_hit for output in outputs])
        self._metrics.cache_result(hits, len(outputs) - hits)

    async def remember(self, jobs: Sequence[Job]) -> None:
        """Cache the outputs of the items that were located."""
        fronts, rows = {}, {}
        for job in jobs:
            for item, result in zip(job.items, job.results, strict=True):
                if isinstance(result, LocatedItem) and item in self._front_keys:
                    output, output_key = result.output, self._row_keys[item]
                    fronts[self._front_keys[item]] = FrontEntry(output_key, output.clipped, output.rows.to_json())
                    if not output.cache_hit:
                        rows[output_key] = dict(output.row)
        await self._cache.store(fronts, rows)


def _front_keys(job: Job) -> list[tuple[Item, bytes]]:
    recording, scope = job.spec.recording, job.version.cache_scope
    description = recording.describe()
    return [
        (item, front_key(scope, job.body_digest, description, recording.ranges[item.index], item.index))
        for item in job.items
    ]
