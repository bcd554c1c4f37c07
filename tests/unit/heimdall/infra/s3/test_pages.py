"""Tests of reading S3's listings."""

import pytest

from heimdall.infra.s3.failures import S3Error
from heimdall.infra.s3.pages import read_page


def listing(key, more=""):
    """Return a reply with one object."""
    objects = f"<Contents><Key>{key}</Key><Size>7</Size></Contents>"
    return memoryview(f'<ListBucketResult xmlns="urn:s3">{objects}{more}</ListBucketResult>'.encode())


@pytest.mark.parametrize(
    ("reply", "name"),
    [(listing("day+1/a%2Bb%C3%A9", "<EncodingType>url</EncodingType>"), "a+bé"), (listing("day 1/a+b%20"), "a+b%20")],
)
def test_keys_are_decoded_only_if_the_store_has_encoded_them(reply, name):
    """Some stores ignore the request to encode them."""
    assert read_page(reply, "day 1/") == ([(name, 7)], None)


def test_truncated_page_gives_the_token_of_the_next():
    """The token is not encoded."""
    more = "<IsTruncated>true</IsTruncated><NextContinuationToken>a+b</NextContinuationToken>"
    assert read_page(listing("x", more), "").token == "a+b"


@pytest.mark.parametrize(
    ("reply", "message"),
    [
        (memoryview(b"<html>Log in</html>"), "no listing"),
        (memoryview(b"<br>"), "no listing"),
        (listing("x", "<IsTruncated>true</IsTruncated>"), "incomplete"),
    ],
)
def test_reply_that_would_lose_objects_is_refused(reply, message):
    """Neither a proxy's page nor a cut listing may pass for all that there is."""
    with pytest.raises(S3Error, match=message):
        read_page(reply, "")
