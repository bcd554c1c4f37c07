import pytest

from heimdall.errors import PortUnavailable
from heimdall_apps.web.server import listening, url_of


def test_url_contains_the_actual_port_when_binding_to_port_0() -> None:
    """With port 0 the system chooses a free port, so the URL has to show which."""
    with listening("127.0.0.1", 0) as listener:
        assert url_of(listener) == f"http://127.0.0.1:{listener.getsockname()[1]}/"


def test_malformed_host_name_raises_port_unavailable() -> None:
    """A malformed host name is reported properly, although Python raises `UnicodeError` rather than `OSError`."""
    with pytest.raises(PortUnavailable, match=r"--host a\.\.b --port 0: "), listening("a..b", 0):
        pass


def test_port_in_use_raises_port_unavailable() -> None:
    """The error for a port that is in use suggests `--port 0`."""
    with (
        listening("127.0.0.1", 0) as first,
        pytest.raises(PortUnavailable, match=r"check --host, or choose another port \(--port 0 takes any free one\)"),
    ):
        listening(*first.getsockname()).__enter__()
