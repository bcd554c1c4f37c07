"""Print the outcome of the job `scene-1`, which Redis keeps for an hour by default."""

import os

import redis

store = redis.Redis.from_url(os.environ["HEIMDALL_REDIS_URL"])
print(store.get("heimdall:result:scene-1").decode())
