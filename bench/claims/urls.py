"""Name the files of the workload *claims*. A job lists their URLs, in place of its samples."""

from typing import Final

import orjson

BUCKET: Final = "bench"
SOURCE: Final = f"s3://{BUCKET}/sessions"
_LIST_START: Final = b'[{"url":'


def claim_list(number: int, receivers: int) -> bytes:
    """Return the `claim` of the job with this sequence number, as JSON."""
    return orjson.dumps([{"url": f"{SOURCE}/{number}/{receiver}.npy"} for receiver in range(receivers)])


def is_claim_list(body: bytes) -> bool:
    """Return whether a job's body lists URLs, rather than holding samples or timestamps."""
    return body.startswith(_LIST_START)


def file_at(path: str) -> tuple[int, int]:
    """Return the job's sequence number and the receiver's index that the path of a request names."""
    number, receiver = path.removesuffix(".npy").split("/")[-2:]
    return int(number), int(receiver)
