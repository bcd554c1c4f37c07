"""Print a stored outcome. First send its job: `heimdall locate --job-id scene-1 examples/scene.sigmf-meta`."""

import os

import redis

store = redis.Redis.from_url(os.environ["HEIMDALL_REDIS_URL"])
print(store.get("heimdall:result:scene-1").decode())
