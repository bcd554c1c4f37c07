"""The request and the reply of S3's ListObjectsV2."""

from typing import NamedTuple
from urllib.parse import unquote_plus
from xml.etree import ElementTree as ET

from heimdall.infra.s3.failures import S3Error


class Page(NamedTuple):
    """A part of a listing.

    Attributes:
        objects: the rest of each key after the folder, and the object's size.
        token: what continues the listing, or None at its end.
    """

    objects: list[tuple[str, int]]
    token: str | None


def page_query(folder: str, token: str | None) -> dict[str, str]:
    """Return the parameters that ask for a page. Keys are asked for encoded, because XML cannot hold all characters."""
    query = {"list-type": "2", "encoding-type": "url", "prefix": folder}
    return query if token is None else query | {"continuation-token": token}


def read_page(reply: memoryview, folder: str) -> Page:
    """Read a store's reply, or raise `S3Error` if it is no listing."""
    try:
        root = ET.fromstring(reply)  # noqa: S314 - expat limits the growth of entities
        sizes = {
            each.findtext("{*}Key", ""): int(each.findtext("{*}Size", "")) for each in root.iterfind("{*}Contents")
        }
    except ET.ParseError, ValueError:
        root = None
    if root is None or root.tag.rpartition("}")[2] != "ListBucketResult":
        raise S3Error("its reply is no listing: check the store's address, and any proxy before it")
    decoded = unquote_plus if root.findtext("{*}EncodingType") == "url" else str
    token = root.findtext("{*}NextContinuationToken") or None
    if token is None and root.findtext("{*}IsTruncated") == "true":
        raise S3Error("its listing is incomplete, and cannot be continued: the store must support ListObjectsV2")
    return Page([(decoded(key).removeprefix(folder), size) for key, size in sizes.items()], token)
