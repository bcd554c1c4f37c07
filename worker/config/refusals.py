"""Explain refused settings by the variables that they were read from."""

import os

from pydantic import ValidationError

from heimdall.wire.validation import faults
from worker.config.aliases import variables_of
from worker.config.settings import ENV_PREFIX, Settings


def refusals(error: ValidationError) -> list[str]:
    """Say what is wrong with each refused setting, after the variable that the operator has set."""
    # A check across several settings names them itself.
    return [
        f"{_variable(setting)}: {wrong}" if setting else wrong
        for setting, wrong in faults(error, len(Settings.model_fields))
    ]


def _variable(setting: str) -> str:
    own = f"{ENV_PREFIX}{setting.upper()}"
    is_set = any(name.upper() == own for name in os.environ)
    return own if is_set else variables_of(setting, os.environ) or own
