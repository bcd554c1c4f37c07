import pytest
from redis import Redis

from heimdall.outcomes import Outcomes, StoreUnreachable


async def test_a_redis_that_takes_no_more_clients_says_so(start_redis):
    """Redis gives its reason before it closes the connection, and so does the error."""
    server = start_redis()
    with Redis.from_url(server.url) as admin:
        admin.config_set("maxclients", 1)
        async with Outcomes(server.url) as outcomes:
            with pytest.raises(StoreUnreachable, match="max number of clients reached"):
                await outcomes.get("job-1")
