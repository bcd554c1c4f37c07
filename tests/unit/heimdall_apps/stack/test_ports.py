import socket

import pytest

from heimdall_apps.stack import ports
from heimdall_apps.stack.errors import LocalStackError
from heimdall_apps.stack.ports import PortLease


def test_a_leased_port_is_not_leased_twice(monkeypatch: pytest.MonkeyPatch) -> None:
    """Two parallel runs never get the same port, even before they listen on it."""
    with PortLease.take() as free:  # A fixed port may be in use by the servers of another test.
        monkeypatch.setattr(ports, "FIRST", free.port)
        monkeypatch.setattr(ports, "LAST", free.port)
    with PortLease.take(), pytest.raises(LocalStackError, match="no free TCP port"):
        PortLease.take()
    PortLease.take().release()


def test_port_in_use_is_not_leased(monkeypatch: pytest.MonkeyPatch) -> None:
    """A port used by another program is skipped."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
        monkeypatch.setattr(ports, "FIRST", port)
        monkeypatch.setattr(ports, "LAST", port)
        with pytest.raises(LocalStackError, match=str(port)):
            PortLease.take()


def test_a_preferred_port_is_taken_only_if_it_is_free() -> None:
    """`heimdall up` reuses its previous ports whenever they are free."""
    with PortLease.take() as first, PortLease.take(first.port) as second:
        assert second.port != first.port
    with PortLease.take(first.port) as again:
        assert again.port == first.port
