"""Tests that requests have the signature that boto3 would give them."""

import hashlib

import pytest
from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from yarl import URL

from heimdall.infra.s3.signature import Signer


@pytest.mark.parametrize("token", [None, "a/token+="])
@pytest.mark.parametrize(
    ("method", "url", "more"),
    [
        ("GET", "https://jobs.s3.test/a%20b%2Bc/%C3%A9~", {}),
        ("GET", "https://jobs.s3.test/?list-type=2&prefix=a%2F", {}),
        ("GET", "http://[::1]:9000/base/jobs?continuation-token=x%3D&prefix=", {}),
        ("PUT", "https://s3.test:443/jobs/x", {"x-amz-checksum-sha256": "abc="}),
    ],
)
def test_signature_equals_that_of_botocore(method, url, more, token):
    """Both sign the same headers at the same time."""
    keys = Credentials("access", "secret", token)
    headers = Signer("eu-south-1", "s3").headers(keys, method, URL(url, encoded=True), hashlib.sha256().digest(), more)
    ours = headers.pop("Authorization")
    del headers["host"]  # botocore derives it from the URL.
    request, botocore = AWSRequest(method, url, headers), S3SigV4Auth(keys, "s3", "eu-south-1")
    request.context["timestamp"] = headers["x-amz-date"]
    signature = botocore.signature(botocore.string_to_sign(request, botocore.canonical_request(request)), request)
    assert ours.endswith(f"Signature={signature}")
