"""Describe what a measurement ran on, so that it is published with the figures."""

import os
import platform
import re
from pathlib import Path

from docs.markers import release
from heimdall_apps.stack.broker_release import version_of
from worker.amqp.connect import connect_to_any


def processor() -> str:
    """Return the processor's model name."""
    found = re.search(r"^model name\s*: (.*)", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    return found[1] if found else platform.machine()


def cores() -> int:
    """Return the number of cores that this process may use."""
    return len(os.sched_getaffinity(0))


def machine() -> str:
    """Return a phrase such as `2 cores (AMD EPYC)`."""
    return f"{cores()} cores ({processor()})"


def stamp() -> dict[str, str | int]:
    """Return the release and the machine, as docs/measured.json stores them beside a figure."""
    return {"release": release(), "cores": cores(), "processor": processor()}


async def broker_version(url: str) -> str:
    """Ask RabbitMQ for its version."""
    connection = await connect_to_any(url, "heimdall version check")
    try:
        return version_of(connection)
    finally:
        await connection.close()
