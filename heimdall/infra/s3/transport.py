"""Send signed requests on connections that are kept, and say why one failed. Importing this module is slow."""

import asyncio
import base64
import hashlib
import io
import ssl
from collections.abc import Mapping
from http import HTTPStatus
from typing import Final
from urllib.parse import quote, urlencode

import aiohttp
from yarl import URL

from heimdall.infra.s3.access import CONNECT_TIMEOUT_S, Access
from heimdall.infra.s3.failures import S3Error

_IDLE_S: Final = 15.0
"""How long an unused connection is kept. Amazon S3 closes one after about 20 s."""
_REFUSAL_BYTES: Final = 16 * 1024
"""How much of a refusal is read. Its code comes first."""
_HEADER_BYTES: Final = 64 * 1024
"""The longest header of a reply, as in boto3."""
_UNKNOWN_AUTHORITY: Final = "its certificate is from an unknown authority: name that authority's file in AWS_CA_BUNDLE"
_OTHER_NAME: Final = "its certificate is for another name"
_CERTIFICATE_FAULTS: Final = dict.fromkeys((18, 19, 20, 21), _UNKNOWN_AUTHORITY) | dict.fromkeys((62, 64), _OTHER_NAME)
"""What OpenSSL's codes of verification mean."""


class Reply:
    """A successful reply, whose content has not been read."""

    def __init__(self, response: aiohttp.ClientResponse) -> None:
        self._response = response
        self.size = response.content_length

    async def read(self) -> memoryview:
        """Return the content, or raise `S3Error`. Cancelling it ends the transfer."""
        content = bytearray()  # aiohttp's own `read` would hold the content twice.
        try:
            while piece := await self._response.content.readany():
                content += piece
        except (aiohttp.ClientError, OSError) as error:
            raise _failure(error) from None
        finally:
            self.close()
        return memoryview(content)

    def close(self) -> None:
        """End the transfer, unless it is complete."""
        self._response.close()


class Transport:
    """The connections of one event loop.

    Args:
        patience_s: how long to wait for a reply, and for each further piece of it. It includes the time of an upload.
    """

    def __init__(self, patience_s: float) -> None:
        self._patience_s = patience_s
        self._session: aiohttp.ClientSession | None = None

    async def send(self, access: Access, key: str, query: Mapping[str, str], body: bytes | None) -> Reply:
        """Make one request: a PUT if it has a body, and else a GET. Raise `S3Error` unless it succeeds.

        No redirect is followed: its target would get the session token, and could serve what the allow-list forbids.
        """
        method, url, digest = "GET" if body is None else "PUT", _url(access, key, query), hashlib.sha256(body or b"")
        checksum = {}
        if body is not None and access.sends_checksums:
            checksum["x-amz-checksum-sha256"] = base64.b64encode(digest.digest()).decode()
        headers = access.signer.headers(await access.credentials.keys(), method, url, digest.digest(), checksum)
        upload_s = None if body is None else self._patience_s
        try:
            response = await self._opened().request(
                method,
                url,
                headers=headers,
                data=None if body is None else io.BytesIO(body),
                allow_redirects=False,
                ssl=access.tls,
                proxy=access.proxy,
                timeout=aiohttp.ClientTimeout(upload_s, connect=CONNECT_TIMEOUT_S, sock_read=self._patience_s),
            )
            if not HTTPStatus.OK <= response.status < HTTPStatus.MULTIPLE_CHOICES:
                raise await _refusal(response)
        except (aiohttp.ClientError, OSError) as error:
            raise _failure(error) from None
        return Reply(response)

    async def close(self) -> None:
        """Close the connections."""
        if self._session is not None:
            await self._session.close()

    def _opened(self) -> aiohttp.ClientSession:
        if self._session is None:
            self._session = aiohttp.ClientSession(
                # With a limit on the connections, slow files would hold up all others.
                connector=aiohttp.TCPConnector(limit=0, keepalive_timeout=_IDLE_S),
                cookie_jar=aiohttp.DummyCookieJar(),
                headers={"Accept-Encoding": "identity"},
                max_field_size=_HEADER_BYTES,
                auto_decompress=False,  # A claim's size and digest are those of the stored bytes.
            )
        return self._session


def _url(access: Access, key: str, query: Mapping[str, str]) -> URL:
    """Return the URL of an object or, without a key, of the bucket. It is encoded as the signature requires."""
    path = f"/{quote(key)}" if key else ""
    parameters = f"?{urlencode(sorted(query.items()), quote_via=quote)}" if query else ""
    return URL(f"{access.url}{path}{parameters}", encoded=True)


async def _refusal(response: aiohttp.ClientResponse) -> S3Error:
    try:
        text = await response.content.readexactly(_REFUSAL_BYTES)
    except asyncio.IncompleteReadError as ended:
        text = ended.partial
    finally:
        response.close()
    return S3Error.of_refusal(response.status, response.headers.get("x-amz-bucket-region"), text)


def _failure(error: aiohttp.ClientError | OSError) -> S3Error:
    """Describe a request that got no usable reply. Only the private part has the store's address."""
    private = str(error) if isinstance(error, aiohttp.ClientConnectorError) else ""
    match error:
        case aiohttp.ClientConnectorCertificateError(certificate_error=ssl.SSLCertVerificationError() as fault):
            return S3Error(_CERTIFICATE_FAULTS.get(fault.verify_code, "its certificate is not valid"), private=private)
        case aiohttp.ClientProxyConnectionError() | aiohttp.ClientHttpProxyError():
            cause = "the proxy did not connect to it"
        case aiohttp.ClientConnectorDNSError():
            cause = "its name was not found"
        case aiohttp.ClientConnectorError(os_error=ConnectionRefusedError()):
            cause = "the connection was refused"
        case TimeoutError():
            cause = "it did not answer in time"
        case _:
            cause = "the connection failed"
    return S3Error(cause, private=private, is_passing=True)
