"""Open a bucket with obstore, at the address and with the credentials that boto3 would use.

obstore itself knows neither profiles nor `credential_process`, and reads some variables differently. So every setting
is taken from boto3. Importing this module is slow, and its functions block.
"""

import os
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from threading import Thread
from typing import TYPE_CHECKING, Any, Final, NoReturn, cast
from urllib.parse import urlsplit

import boto3
import botocore.session
from botocore.config import Config
from botocore.credentials import RefreshableCredentials
from botocore.exceptions import NoCredentialsError
from botocore.httpsession import get_cert_path
from botocore.utils import get_environ_proxies
from obstore.store import S3Store

from heimdall.infra.s3.failures import DEAD_END

if TYPE_CHECKING:
    from obstore.store import ClientConfig, S3Credential

CONNECT_TIMEOUT_S: Final = 5.0
ATTEMPTS: Final = 3
_NO_TIMEOUT: Final = timedelta(days=1)
"""Stands in for no limit on a whole request. A download that makes progress is ended only by its caller."""
_IDLE: Final = timedelta(seconds=15)
"""How long an unused connection is kept. Amazon S3 closes one after about 20 s."""
_CREDENTIALS_KEPT: Final = timedelta(seconds=1)
"""How long obstore uses credentials before it asks boto3 again. boto3 caches them, and knows when they expire."""
_LAST_MOMENT_S: Final = 60
"""Time before their expiry from which credentials are no longer used, so that requests wait for new ones."""
_KEY: Final = "key"
_EXPRESS_SUFFIX: Final = "--x-s3"


def open_bucket(bucket: str, patience_s: float, region: str | None = None) -> S3Store:
    """Return obstore's client of a bucket. No request is sent to the bucket.

    Args:
        patience_s: how long to wait for a reply, and for each further piece of it.
        region: replaces the configured region.

    Raises:
        Exception: boto3's error, if its settings are wrong or it has no credentials.
    """
    session = botocore.session.get_session()
    credentials = _Credentials(session)
    url, signing_region = _address(_boto_client(session, region), bucket)
    # obstore lets AWS_ENDPOINT_URL_S3 override `endpoint`, unless it is given under that name too.
    config: Any = {"endpoint": url, "aws_endpoint_url_s3": url, "region": signing_region}
    # Some stores refuse checksums, and others demand them.
    if os.environ.get("AWS_REQUEST_CHECKSUM_CALCULATION", "").lower() == "when_supported":
        config["checksum_algorithm"] = "SHA256"
    return S3Store(
        bucket,
        config=config,
        virtual_hosted_style_request=True,  # The URL names the bucket already, in its host or in its path.
        s3_express=bucket.endswith(_EXPRESS_SUFFIX),
        credential_provider=credentials,
        client_options=_connection_options(session, url, patience_s),
        retry_config={"max_retries": ATTEMPTS - 1},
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


class _Credentials:
    """Hands boto3's credentials to obstore. All requests wait for each call, so a renewal runs in the background."""

    refresh_threshold = timedelta(0)
    """How long before their expiry obstore asks for new ones."""

    def __init__(self, session: Any) -> None:
        self._credentials = session.get_credentials()
        if self._credentials is None:
            raise NoCredentialsError
        self._current = self._credentials.get_frozen_credentials()  # A role is assumed at the first use.
        self._renewal: Thread | None = None

    def __call__(self) -> S3Credential:
        if isinstance(self._credentials, RefreshableCredentials) and self._credentials.refresh_needed():
            if self._credentials.refresh_needed(_LAST_MOMENT_S):
                self._current = self._credentials.get_frozen_credentials()
            elif self._renewal is None or not self._renewal.is_alive():
                self._renewal = Thread(target=self._renew_early, name="aws-credentials", daemon=True)
                self._renewal.start()
        current = self._current
        return {
            "access_key_id": current.access_key,
            "secret_access_key": current.secret_key,
            "token": current.token,
            "expires_at": datetime.now(UTC) + _CREDENTIALS_KEPT,
        }

    def _renew_early(self) -> None:
        with suppress(Exception):  # boto3 has logged it, and the next call tries again.
            self._current = self._credentials.get_frozen_credentials()


def _boto_client(session: Any, region: str | None) -> Any:
    config = Config(
        connect_timeout=CONNECT_TIMEOUT_S, read_timeout=CONNECT_TIMEOUT_S, retries={"total_max_attempts": ATTEMPTS}
    )
    return boto3.Session(botocore_session=session).client("s3", region_name=region, config=config)


class _Intercepted(Exception):
    """Stops a call of boto3 from one of its events. Its argument is what the event has shown."""


def _address(client: Any, bucket: str) -> tuple[str, str]:
    """Return the URL at which boto3 would look for a bucket's objects, and the region for which it would sign."""

    def stop(params: dict[str, Any], **_: Any) -> NoReturn:
        raise _Intercepted(params)

    client.meta.events.register("before-call.s3.GetObject", stop)
    try:
        client.get_object(Bucket=bucket, Key=_KEY)
    except _Intercepted as intercepted:
        (request,) = intercepted.args
    region = request["context"].get("signing", {}).get("region") or client.meta.region_name
    return request["url"].removesuffix(f"/{_KEY}"), region


def _connection_options(session: Any, url: str, patience_s: float) -> ClientConfig:
    scheme = urlsplit(url).scheme
    options: ClientConfig = {
        "allow_http": scheme == "http",
        "connect_timeout": timedelta(seconds=CONNECT_TIMEOUT_S),
        "read_timeout": timedelta(seconds=patience_s),
        "timeout": _NO_TIMEOUT,
        "pool_idle_timeout": _IDLE,
    }
    if scheme == "https":
        bundle = session.get_config_variable("ca_bundle") or os.environ.get("REQUESTS_CA_BUNDLE") or get_cert_path(True)
        options["root_certificate"] = Path(bundle).expanduser().read_bytes()
    if proxy := get_environ_proxies(url).get(scheme):
        options["proxy_url"] = proxy if "://" in proxy else f"http://{proxy}"
    else:  # Without a proxy, obstore would read the variables itself, and follow a redirect with the session token.
        options |= {"proxy_url": f"http://{DEAD_END}", "proxy_excludes": urlsplit(url).hostname or ""}
    return options
