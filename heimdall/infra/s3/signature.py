"""Sign requests with AWS Signature Version 4. boto3's own signer costs as much CPU time as the rest of a download."""

import hashlib
import hmac
import time
from collections.abc import Mapping
from functools import lru_cache
from typing import Final, NamedTuple, Protocol

from yarl import URL

EXPRESS: Final = "s3express"
"""The service of directory buckets."""
_ALGORITHM: Final = "AWS4-HMAC-SHA256"


class Keys(Protocol):
    """AWS credentials, as boto3 gives them."""

    access_key: str
    secret_key: str
    token: str | None


class Signer(NamedTuple):
    """The region and the service for which requests are signed."""

    region: str
    service: str

    def headers(self, keys: Keys, method: str, url: URL, body_digest: bytes, more: Mapping[str, str]) -> dict[str, str]:
        """Return the headers of a request, with its signature.

        Args:
            url: its path and query are percent-encoded, and the query's parameters are sorted.
            body_digest: the SHA-256 of its body.
            more: further headers, with names in lower case.
        """
        now, content = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime()), body_digest.hex()
        headers = {"host": url.host_port_subcomponent or "", "x-amz-content-sha256": content, "x-amz-date": now, **more}
        if keys.token:
            headers["x-amz-s3session-token" if self.service == EXPRESS else "x-amz-security-token"] = keys.token
        names = sorted(headers)
        listed, lines = ";".join(names), "".join(f"{name}:{headers[name]}\n" for name in names)
        request = f"{method}\n{url.raw_path}\n{url.raw_query_string}\n{lines}\n{listed}\n{content}"
        scope = f"{now.partition('T')[0]}/{self.region}/{self.service}/aws4_request"
        signed = f"{_ALGORITHM}\n{now}\n{scope}\n{hashlib.sha256(request.encode()).hexdigest()}"
        signature = hmac.digest(_signing_key(keys.secret_key, scope), signed.encode(), "sha256").hex()
        credential = f"{keys.access_key}/{scope}"
        headers["Authorization"] = (
            f"{_ALGORITHM} Credential={credential}, SignedHeaders={listed}, Signature={signature}"
        )
        return headers


@lru_cache(maxsize=16)
def _signing_key(secret: str, scope: str) -> bytes:
    key = f"AWS4{secret}".encode()
    for part in scope.split("/"):
        key = hmac.digest(key, part.encode(), "sha256")
    return key
