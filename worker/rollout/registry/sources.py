"""Check the addresses that model files are downloaded from. Pure.

The registry stores a source for each version, and anyone who may write to it could set any address. The worker only
downloads from the registry's own server and from object stores, never from another web server.
"""

from typing import Final
from urllib.parse import unquote, urlsplit

from heimdall.errors import ModelRejected

_STORES: Final = frozenset({"abfs", "abfss", "b2", "dbfs", "gs", "hdfs", "r2", "s3", "viewfs", "wasb", "wasbs"})
_BY_REGISTRY: Final = frozenset({"mlflow-artifacts", "models", "runs"})
_LOCAL: Final = frozenset({"", "file"})
_WEB: Final = frozenset({"http", "https"})


def check_source(source: str, tracking_uri: str) -> None:
    """Refuse a source that is not a store, is on another web server than the registry, or leaves its directory.

    Raises:
        ModelRejected: names the scheme or host, but not the whole address, which may contain a password.
    """
    try:
        address, registry = urlsplit(source), urlsplit(tracking_uri)
        same_server = (address.scheme, address.hostname, address.port) == (
            registry.scheme,
            registry.hostname,
            registry.port,
        )
    except ValueError as error:
        raise ModelRejected("the registry names a source that is not a valid URL") from error
    if ".." in unquote(address.path).replace("\\", "/").split("/"):
        raise ModelRejected("the registry names a source whose path contains `..`")
    if address.scheme in _WEB and not same_server:
        raise ModelRejected(
            f"the registry names a source on {address.hostname!r:.100}: only the registry itself and object stores "
            "are allowed"
        )
    if address.scheme not in _STORES | _BY_REGISTRY | _LOCAL | _WEB:
        raise ModelRejected(f"the registry names a source of scheme {address.scheme!r:.40}: it is not supported")
