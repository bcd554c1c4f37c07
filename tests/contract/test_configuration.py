"""Tests that docs/configuration.md lists every setting and contains no password or machine-specific value."""

import os
import re
import socket
from typing import Any

import pytest
from pydantic import ValidationError

from tests.support.checkout import ROOT
from worker.config import ENV_PREFIX, Settings

PAGE = (ROOT / "docs/configuration.md").read_text(encoding="utf-8")


def test_every_setting_is_documented() -> None:
    """Every setting has a description and a table row under its environment variable."""
    for name, field in Settings.model_fields.items():
        assert f"| `{ENV_PREFIX}{name.upper()}` |" in PAGE
        assert field.description


CLAIMS = {"claim_sources": "file:///data", "memory_budget_bytes": 2**31}


@pytest.mark.parametrize(
    "changes",
    [
        {"prefetch_count": 127},
        {"memory_budget_bytes": 2**29},
        CLAIMS | {"memory_budget_bytes": 2**30, "max_batch_size": 32},
        CLAIMS | {"claim_max_bytes": 2**27},
        CLAIMS | {"claim_timeout_s": 60},
    ],
)
def test_constraints_between_settings_are_documented(changes: dict[str, Any]) -> None:
    """The introduction of docs/configuration.md mentions every variable that can conflict with another.

    The test takes the variable names from the error messages about conflicting settings.
    """
    with pytest.raises(ValidationError) as caught:
        Settings.model_validate(changes)
    (problem,) = caught.value.errors()
    named = set(re.findall(rf"{ENV_PREFIX}[A-Z_]+", problem["msg"]))
    assert len(named) > 1
    assert {f"`{name}`" for name in named} <= set(re.findall(r"`[A-Z_]+`", PAGE.split("| variable |")[0]))


def test_documented_memory_formula_matches_the_validation() -> None:
    """The documented formula gives exactly the smallest memory budget that the worker accepts.

    This holds whether or not claim checks are enabled.
    """
    assert "(`HEIMDALL_PREFETCH_COUNT` + 4 x `HEIMDALL_MAX_BATCH_SIZE`) x `HEIMDALL_MAX_BODY_BYTES`" in PAGE
    assert "5 x `HEIMDALL_CLAIM_MEMORY_BYTES`" in PAGE
    counts = {"prefetch_count": 40, "max_batch_size": 10, "max_body_bytes": 2**20, "claim_memory_bytes": 2**26}
    for claims, needed in (({}, 80 * 2**20), ({"claim_sources": "file:///data"}, 80 * 2**20 + 5 * 2**26)):
        Settings.model_validate(counts | claims | {"memory_budget_bytes": needed})
        with pytest.raises(ValidationError):
            Settings.model_validate(counts | claims | {"memory_budget_bytes": needed - 1})


def test_page_shows_no_password_or_host_name() -> None:
    """docs/configuration.md contains no password or host name.

    Passwords in default values are masked, and the default instance name is described in words.
    """
    assert "guest:guest" not in PAGE
    assert "amqp://guest:***@127.0.0.1/" in PAGE
    assert socket.gethostname() not in PAGE
    assert f"-{os.getpid()}" not in PAGE
