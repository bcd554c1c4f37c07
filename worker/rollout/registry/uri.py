"""Validate the URI of an MLflow registry. Errors are raised as `ValueError` and never reveal a password."""

import re
from typing import Final

from heimdall.wire.urls import parse_url

# URIs that MLflow's client accepts for both tracking and registry. It also accepts bare paths, and so would take a host
# without `http://` for a folder.
_REGISTRY_URI: Final = re.compile(
    r"https?://[^/].*|file:/.+|sqlite(\+\w+)?:///.+|(postgresql|mysql|mssql)(\+\w+)?://.+"
)


def check_registry_uri(uri: str) -> None:
    """Reject a URI unless MLflow supports it for both tracking and the model registry."""
    if uri.startswith("databricks"):
        raise ValueError(
            "cannot be Databricks: its workspace registry has no aliases, and Unity Catalog does not accept a plain "
            "ONNX file. Download the model, and register it in an MLflow server or in sqlite:///FILE"
        )
    if not _REGISTRY_URI.fullmatch(uri):
        raise ValueError(
            "must be http://HOST or https://HOST; or sqlite:///FILE, postgresql://…, mysql://…, mssql://… "
            "or file:///FOLDER"
        )
    if uri.startswith("http"):
        parse_url(uri)
    elif not uri.startswith("file:"):
        _check_database(uri)


def _check_database(uri: str) -> None:
    """Reject a database URI that is malformed or whose driver is not installed, so that the worker fails early."""
    from sqlalchemy.engine import make_url  # noqa: PLC0415 - takes half a second, needed for database URIs only
    from sqlalchemy.exc import SQLAlchemyError  # noqa: PLC0415

    try:
        make_url(uri).get_dialect().import_dbapi()
    except ImportError as error:
        raise ValueError(f"needs a driver that is not installed: {error}") from None
    except SQLAlchemyError, ValueError:  # The original message may contain part of the password.
        raise ValueError("is not a database URL that SQLAlchemy can read") from None
