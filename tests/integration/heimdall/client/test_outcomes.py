import pytest
from redis import Redis

from heimdall.client.outcomes import Outcomes, StoreUnreachable


async def test_redis_client_limit_is_reported_in_the_error(start_redis):
    """`StoreUnreachable` includes the reason that Redis sent before it closed the connection."""
    server = start_redis()
    with Redis.from_url(server.url) as admin:
        admin.config_set("maxclients", 1)
        async with Outcomes(server.url) as outcomes:
            with pytest.raises(StoreUnreachable, match="max number of clients reached"):
                await outcomes.get("job-1")
