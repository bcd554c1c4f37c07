from heimdall.output.terminal.streams import fix_row
from tests.support.fake_worker import result


def test_session_name_with_double_width_characters_is_not_truncated() -> None:
    """A name of ten double-width characters is printed in full, although it is wider than its column."""
    assert "移動局移動局移動局一  45." in fix_row(result("job-1", session_id="移動局移動局移動局一"), None)
