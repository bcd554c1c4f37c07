"""The worker's settings, and the alternative environment variables that can set them."""

from worker.config.ignored import ignored_variables
from worker.config.settings import ENV_PREFIX, Settings, refusals, unknown_variables

__all__ = ["ENV_PREFIX", "Settings", "ignored_variables", "refusals", "unknown_variables"]
