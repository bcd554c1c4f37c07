"""Check that the destination for saving jobs as training data is writable."""

import asyncio
from typing import Final

from heimdall.errors import reason_of
from heimdall_apps.cli.console.finding import Findings, Part
from worker.config import Settings
from worker.feedback.keeper import try_writing

KEEP: Final = Part("keep")


async def examine_keep(settings: Settings) -> Findings:
    """Try to write to HEIMDALL_KEEP_TO, if it is set.

    Yields:
        The result.
    """
    if not settings.keep_to:
        return
    what = "HEIMDALL_KEEP_TO"
    try:
        await asyncio.to_thread(try_writing, settings.keep_to)
    except Exception as error:  # Includes the errors of boto3, an optional dependency.
        remedy = "give the worker a folder or bucket with free space and write access"
        yield KEEP.wrong(what, f"{settings.keep_to}: {reason_of(error)}", remedy)
    else:
        yield KEEP.well(what, f"{settings.keep_to} can be written")
