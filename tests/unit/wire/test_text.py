import pytest
from hypothesis import given
from hypothesis import strategies as st
from pydantic import TypeAdapter, ValidationError

from heimdall.wire.job import JobHeaders
from heimdall.wire.text import ShownText, printable

SHOWN = TypeAdapter(ShownText)


@pytest.mark.parametrize("text", ["balloon-7", "Пеленг 3", "東京\u3000塔", "a\u00a0b", "emoji 👩\u200d🚀", ""])
def test_names_of_any_script_are_shown(text):
    """Spaces and joiners are part of names in many scripts."""
    assert SHOWN.validate_python(text) == text
    assert printable(text) == text


@pytest.mark.parametrize("text", ["\x1b[2J", "row\nforged", "a\x00", "\u202egnp.exe", "\u2028", "\x9b31m", "\x7f"])
def test_what_moves_a_cursor_is_refused_and_escaped(text):
    """Escape sequences, line breaks and bidirectional controls are refused in input and escaped in output."""
    with pytest.raises(ValidationError):
        SHOWN.validate_python(text)
    with pytest.raises(ValidationError):
        JobHeaders(session_id=text)
    assert printable(text).isprintable()


@given(st.text())
def test_what_is_printed_is_one_line_and_moves_nothing(text):
    """True for any input."""
    shown = printable(text)
    assert len(shown.splitlines()) <= 1
    assert "\x1b" not in shown
    assert SHOWN.validate_python(shown) == shown
