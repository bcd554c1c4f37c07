"""Tests of the servers that fault scenarios share."""

import pytest

from heimdall_apps.stack.errors import LocalStackError
from tests.chaos.site import site


@pytest.mark.parametrize("variable", ["HEIMDALL_TEST_AMQP_URL", "HEIMDALL_TEST_REDIS_URL"])
def test_fault_suite_rejects_external_servers(variable: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Scenarios delete queues and keys, so they do not run on servers named in the environment."""
    monkeypatch.setenv(variable, "any://127.0.0.1:1/")
    with pytest.raises(LocalStackError, match="unset"), site():
        pass
