"""Detect settings that are valid but have no effect because of other settings."""

from collections.abc import Callable, Mapping
from typing import Final

from worker.config.aliases import COMPOSED
from worker.config.settings import Settings, variable_of

_RULES: Final[tuple[tuple[tuple[str, ...], Callable[[Settings], bool], str], ...]] = (
    (("max_wait_ms",), lambda s: s.eager, "HEIMDALL_EAGER is true"),
    (("max_wait_ms",), lambda s: s.max_batch_size == 1, "HEIMDALL_MAX_BATCH_SIZE is 1"),
    (("cache_ttl_s",), lambda s: not s.cache_enabled, "HEIMDALL_CACHE_ENABLED is false"),
    (
        ("claim_immutable_sources", "claim_max_bytes", "claim_memory_bytes", "claim_timeout_s"),
        lambda s: not s.claim_sources,
        "HEIMDALL_CLAIM_SOURCES is empty",
    ),
    (
        ("queue_max_bytes", "dead_max_bytes", "events_durable"),
        lambda s: not s.declare_topology,
        "HEIMDALL_DECLARE_TOPOLOGY is false, so the broker's own definitions apply",
    ),
    (
        ("provider_fallback",),
        lambda s: s.providers == ("CPUExecutionProvider",),
        "HEIMDALL_PROVIDERS names only the CPU",
    ),
)
"""Rules for ineffective settings, each a tuple of setting names, a condition, and an explanation for the user."""


def ignored_variables(settings: Settings, environment: Mapping[str, str]) -> dict[str, str]:
    """Return the environment variables that are set but have no effect, each with the reason."""
    ignored = {
        variable_of(name, environment): reason
        for names, applies, reason in _RULES
        for name in names
        if name in settings.model_fields_set and applies(settings)
    }
    if unused := [name for name in settings.provider_options if name not in settings.providers]:
        providers = variable_of("providers", environment)
        ignored["HEIMDALL_PROVIDER_OPTIONS"] = f"{providers} does not list {', '.join(unused)}"
    # If the full URL is set, do not warn about its parts: other programs or Kubernetes may be using them.
    for name, (host, *parts) in COMPOSED.items():
        if name not in settings.model_fields_set:
            ignored |= {part: f"{host} is not set" for part in parts if environment.get(part)}
    return ignored
