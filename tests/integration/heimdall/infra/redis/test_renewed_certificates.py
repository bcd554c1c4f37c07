"""New connections to Redis read the certificate files again, whatever the kind of deployment."""

import re
import shutil
from contextlib import ExitStack
from pathlib import Path

import pytest

from heimdall.infra.redis.client import FAILURES, connect
from tests.support.redis_groups import redis_cluster, redis_sentinel

GROUPS = {"sentinel": lambda: redis_sentinel(tls=True), "cluster": lambda: redis_cluster(replicas=0, tls=True)}


@pytest.mark.parametrize("kind", ["single", *(pytest.param(kind, marks=pytest.mark.slow) for kind in GROUPS)])
async def test_pooled_connection_uses_replaced_files(secured, tmp_path: Path, kind: str) -> None:
    """The file of authorities stands for all: it goes into the same TLS context as a client's certificate."""
    with ExitStack() as exits:
        url = secured.rediss("worker") if kind == "single" else exits.enter_context(GROUPS[kind]()).url("worker")
        (right,) = re.findall(r"ssl_ca_certs=([^&]+)", url)
        file = shutil.copy(right, tmp_path / "ca.crt")
        client = connect(url.replace(right, str(file)), 30.0)
        try:
            await client.execute("GET", "heimdall:result:a")
            shutil.copy(secured.other_ca, file)
            await client.close()
            with pytest.raises(FAILURES):
                await client.execute("GET", "heimdall:result:a")
            shutil.copy(right, file)
            assert await client.execute("GET", "heimdall:result:a") is None
        finally:
            await client.close()
