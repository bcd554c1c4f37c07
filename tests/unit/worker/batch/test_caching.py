"""The keys under which a batch looks its items up in the cache."""

from unittest.mock import AsyncMock

from tests.support.graphs import load
from tests.support.incoming_messages import sigmf_message
from tests.support.runs import admitted
from worker.batch.caching import BatchCache
from worker.telemetry.metrics import Metrics


async def test_each_item_has_a_key_unless_its_job_forbids_caching(tmp_path):
    """The key depends on the input, and not on the job's id or on the form of its result."""
    version = load(tmp_path)

    async def keys(**message):
        store = AsyncMock(fronts=AsyncMock(return_value={}))
        await BatchCache(store, Metrics()).recall_by_input(admitted(version, sigmf_message(1, **message)))
        return [key for call in store.fronts.call_args_list for key in call.args[0]]

    assert await keys(headers={"cache_enabled": False}) == []
    (front,) = await keys()
    assert front.startswith(b"heimdall:cache:f:")
    assert await keys(message_id="other", headers={"confidence": 0.5}) == [front]
    windows = [{"sample_start": 0, "sample_count": 200}, {"sample_start": 56, "sample_count": 200}]
    assert len({front, *await keys(info={"heimdall:samples": windows})}) == 3
