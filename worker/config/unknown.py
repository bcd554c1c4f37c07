"""Find misspelt settings in the environment."""

from collections.abc import Iterable
from difflib import get_close_matches

from worker.config.settings import ENV_PREFIX, Settings

_OF_TOOLS = ("HEIMDALL_TEST_", "HEIMDALL_CHAOS_", "HEIMDALL_LOCAL_", "HEIMDALL_GATEWAY_", "HEIMDALL_DATA")
"""Prefixes of variables that belong to other programs: tests, fault injection, `make run`, the gateway."""
_ALIKE = 0.8  # Similarity, 0 to 1; the common prefix alone gives 0.6.


def unknown_variables(environment: Iterable[str]) -> dict[str, str | None]:
    """Variables with the prefix of settings that are none, each with the setting of a similar name, if there is one.

    Args:
        environment: names of all variables.
    """
    known = [ENV_PREFIX + name.upper() for name in Settings.model_fields]
    ours = [name for name in sorted(environment) if name.upper().startswith(ENV_PREFIX)]
    strangers = [name for name in ours if name.upper() not in known and not name.upper().startswith(_OF_TOOLS)]
    return {name: next(iter(get_close_matches(name.upper(), known, 1, _ALIKE)), None) for name in strangers}
