import asyncio

import pytest

from heimdall.inference.builtin import BUILTIN
from tests.support.station import command
from tests.unit.heimdall_apps.cli.commands.test_locating_cases import CASES, check_case


@pytest.mark.slow
async def test_every_case_is_located_through_the_queue(shared_station, jobs):
    """A worker with the built-in model gives the expected result for every case in `CASES`."""
    shared_station.registry.register(BUILTIN, alias="production")
    await command(jobs, command="reload")
    for case in CASES:
        await asyncio.to_thread(check_case, case, "--url", shared_station.amqp_url, "--timeout", "120")
