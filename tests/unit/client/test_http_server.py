import pytest

from heimdall.errors import PortUnavailable
from heimdall.http_server import listening, url_of


def test_any_free_port_is_in_the_url() -> None:
    """Port 0 takes one that the user does not know."""
    with listening("127.0.0.1", 0) as listener:
        assert url_of(listener) == f"http://127.0.0.1:{listener.getsockname()[1]}/"


def test_a_host_that_is_no_name() -> None:
    """Python raises a UnicodeError for it instead of an error of the network."""
    with pytest.raises(PortUnavailable, match=r"--host a\.\.b --port 0: "), listening("a..b", 0):
        pass


def test_a_busy_port() -> None:
    """The message names the port and the way out."""
    with listening("127.0.0.1", 0) as first, pytest.raises(PortUnavailable, match="--port 0 takes a free one"):
        listening(*first.getsockname()).__enter__()
