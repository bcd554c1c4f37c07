"""Parse `HEIMDALL_PROVIDER_OPTIONS`, which holds ONNX Runtime's options for each execution provider."""

import json
from typing import Final

_FORM: Final = 'must be JSON with an object per provider, such as {"CUDAExecutionProvider": {"device_id": 1}}'


def parse_provider_options(given: object) -> dict[str, dict[str, str]]:
    """Return each provider's options with text values, which is how ONNX Runtime takes them.

    Args:
        given: JSON text, or its parsed form. Empty text means no options.

    Raises:
        ValueError: it is not an object of objects, or a value is null.
    """
    if isinstance(given, str):
        try:
            given = json.loads(given) if given.strip() else {}
        except json.JSONDecodeError as error:
            raise ValueError(f"{_FORM}; at character {error.pos + 1}: {error.msg}") from None
    if not isinstance(given, dict) or not all(isinstance(options, dict) for options in given.values()):
        raise ValueError(_FORM)
    return {
        provider: {name: _as_text(name, value) for name, value in options.items()}
        for provider, options in given.items()
    }


def _as_text(name: str, value: object) -> str:
    if value is None:
        raise ValueError(f"the option {name} is null: give it a value, or leave it out")
    return json.dumps(value) if isinstance(value, dict | list) else str(value)
