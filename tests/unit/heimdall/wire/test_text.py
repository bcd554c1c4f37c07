import pytest
from hypothesis import given
from hypothesis import strategies as st
from pydantic import TypeAdapter, ValidationError

from heimdall.wire.job import JobHeaders
from heimdall.wire.text import ShownText, printable

SHOWN = TypeAdapter(ShownText)


@pytest.mark.parametrize("text", ["balloon-7", "Пеленг 3", "東京\u3000塔", "a\u00a0b", "emoji 👩\u200d🚀", ""])
def test_names_in_any_writing_system_are_accepted_unchanged(text):
    """Unicode spaces and joiners are allowed, because many writing systems use them in names."""
    assert SHOWN.validate_python(text) == text
    assert printable(text) == text


@pytest.mark.parametrize("text", ["\x1b[2J", "row\nforged", "a\x00", "\u202egnp.exe", "\u2028", "\x9b31m", "\x7f"])
def test_control_characters_are_rejected_in_input_and_escaped_in_output(text):
    """Escape sequences, line breaks and bidirectional controls fail validation and are escaped by `printable`."""
    with pytest.raises(ValidationError):
        SHOWN.validate_python(text)
    with pytest.raises(ValidationError):
        JobHeaders(session_id=text)
    assert printable(text).isprintable()


@given(st.text())
def test_printable_always_returns_one_line_without_control_characters(text):
    """For any input, `printable` returns a single line that passes `ShownText` validation."""
    shown = printable(text)
    assert len(shown.splitlines()) <= 1
    assert "\x1b" not in shown
    assert SHOWN.validate_python(shown) == shown
