"""Fixtures of the integration tests."""

from tests.support.redis_clients import admin, connection
from tests.support.secured import secured
from tests.support.teller import teller

__all__ = ["admin", "connection", "secured", "teller"]
