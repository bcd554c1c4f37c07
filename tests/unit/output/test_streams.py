from heimdall.output.streams import fix_row
from tests.unit.client.fakes import result


def test_a_wide_session_name_is_not_cut() -> None:
    """Ten characters that take twenty cells are longer than the column, although they are fewer than its cells."""
    assert "移動局移動局移動局一  45." in fix_row(result("job-1", session_id="移動局移動局移動局一"), None)
