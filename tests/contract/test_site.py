"""The documentation builds as a website."""

import pytest

from docs import site


@pytest.mark.slow
def test_the_site_builds_without_a_warning():
    """The documentation site builds without warnings, so all its links and anchors resolve.

    The site also lists the options of the commands that the worker package adds as plugins.
    """
    assert site.main() == 0
    commands = (site.SOURCE / "docs/commands.md").read_text()
    assert "### `heimdall ctl promote`" in commands
    assert "--window-ms" in commands
