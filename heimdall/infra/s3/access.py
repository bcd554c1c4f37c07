"""Find out from boto3 how to reach a bucket: its address, region, credentials, proxy and certificate authority.

Importing this module is slow, and its functions block.
"""

import os
import ssl
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, NoReturn, cast

import boto3
import botocore.session
from botocore.config import Config
from botocore.credentials import RefreshableCredentials
from botocore.exceptions import NoCredentialsError
from botocore.httpsession import get_cert_path
from botocore.utils import S3ExpressIdentityCache, get_environ_proxies
from yarl import URL

from heimdall.infra.s3.credentials import Credentials
from heimdall.infra.s3.signature import EXPRESS, Signer

CONNECT_TIMEOUT_S: Final = 5.0
_ATTEMPTS: Final = 3
_KEY: Final = "key"


@dataclass(frozen=True, slots=True)
class Access:
    """All that a request to a bucket needs.

    Attributes:
        url: the address below which its objects lie.
        tls: how to verify the store. It is aiohttp's default, True, if the address has no TLS.
        sends_checksums: whether uploads have a checksum. Some stores refuse that, and others demand it.
    """

    url: URL
    signer: Signer
    credentials: Credentials
    tls: ssl.SSLContext | bool
    proxy: str | None
    sends_checksums: bool


def find_access(bucket: str, region: str | None = None) -> Access:
    """Return the settings that boto3 would use for a bucket.

    Args:
        region: replaces the configured region.

    Raises:
        Exception: boto3's error, if its settings are wrong or it has no credentials.
    """
    session = botocore.session.get_session()
    if (source := session.get_credentials()) is None:
        raise NoCredentialsError
    client = _boto_client(session, region)
    url, signer = _address(client, bucket)
    if signer.service == EXPRESS:  # Such a bucket issues credentials of its own.
        source = S3ExpressIdentityCache(client, RefreshableCredentials).get_credentials(bucket)
    proxy = get_environ_proxies(str(url)).get(url.scheme)
    return Access(
        url,
        signer,
        Credentials(source),
        tls=_tls_context(session) if url.scheme == "https" else True,
        proxy=f"http://{proxy}" if proxy and "://" not in proxy else proxy or None,
        sends_checksums=os.environ.get("AWS_REQUEST_CHECKSUM_CALCULATION", "").lower() == "when_supported",
    )


def region_of(bucket: str) -> str | None:
    """Ask the store for a bucket's region. It answers even if the user may not list the bucket."""

    def stop(response_dict: dict[str, Any] | None, **_: Any) -> None:
        if response_dict:  # boto3 would follow a redirect, even for ever, and only that is sure to name the region.
            raise _Intercepted(response_dict["headers"].get("x-amz-bucket-region"))

    client = _boto_client(botocore.session.get_session(), None)
    client.meta.events.register("response-received.s3", stop)
    try:
        client.head_bucket(Bucket=bucket)
    except _Intercepted as intercepted:
        return cast("str | None", intercepted.args[0])
    return None


def _boto_client(session: Any, region: str | None) -> Any:
    config = Config(
        connect_timeout=CONNECT_TIMEOUT_S, read_timeout=CONNECT_TIMEOUT_S, retries={"total_max_attempts": _ATTEMPTS}
    )
    return boto3.Session(botocore_session=session).client("s3", region_name=region, config=config)


class _Intercepted(Exception):
    """Stops a call of boto3 from one of its events. Its argument is what the event has shown."""


def _address(client: Any, bucket: str) -> tuple[URL, Signer]:
    """Return the URL at which boto3 would look for a bucket's objects, and how it would sign. Nothing is sent."""

    def stop(params: dict[str, Any], **_: Any) -> NoReturn:
        raise _Intercepted(params)

    client.meta.events.register("before-call.s3.GetObject", stop)
    try:
        client.get_object(Bucket=bucket, Key=_KEY)
    except _Intercepted as intercepted:
        (request,) = intercepted.args
    signing = request["context"].get("signing", {})
    signer = Signer(signing.get("region") or client.meta.region_name, signing.get("signing_name", "s3"))
    url = URL(request["url"].removesuffix(f"/{_KEY}"), encoded=True)
    return url.with_user(None), signer  # boto3 sends no login that the endpoint holds.


def _tls_context(session: Any) -> ssl.SSLContext:
    named = session.get_config_variable("ca_bundle") or os.environ.get("REQUESTS_CA_BUNDLE") or get_cert_path(True)
    bundle = Path(named).expanduser()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)  # Python's default is stricter than boto3 with home-made ones.
    if bundle.is_dir():
        context.load_verify_locations(capath=bundle)
    else:
        context.load_verify_locations(cafile=bundle)
    return context
