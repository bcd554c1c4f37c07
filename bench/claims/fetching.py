"""Fetch a batch's files with boto3 at its best: one GET per file, in threads, on kept connections."""

import io
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final

import numpy as np
import orjson
from numpy.typing import NDArray

THREADS: Final = 8
"""The store answers at once, so the number hardly matters: from 4 to 32, the CPU time differs by under 10 %."""


class Fetcher:
    """One client and one pool of threads, for all jobs of a process."""

    def __init__(self) -> None:
        import boto3  # noqa: PLC0415 - the other workloads should not pay for its memory
        from botocore.config import Config  # noqa: PLC0415

        config = Config(
            max_pool_connections=THREADS,
            # Neither is needed, and both cost CPU time.
            parameter_validation=False,
            response_checksum_validation="when_required",
        )
        self._client = boto3.Session().client("s3", config=config)
        self._threads = ThreadPoolExecutor(THREADS)

    def datasets(self, claim_lists: Sequence[bytes]) -> list[bytes]:
        """Return each job's interleaved samples. The files of all jobs are requested together."""
        pending = [self._threads.map(self._array, orjson.loads(claims)) for claims in claim_lists]
        return [np.stack(list(arrays), axis=1).tobytes() for arrays in pending]

    def _array(self, claim: dict[str, str]) -> NDArray[Any]:
        bucket, _, key = claim["url"].removeprefix("s3://").partition("/")
        array: NDArray[Any] = np.load(io.BytesIO(self._client.get_object(Bucket=bucket, Key=key)["Body"].read()))
        return array
