"""Check that the destination for saving jobs as training data is writable."""

import asyncio
from typing import Final

from heimdall.errors import reason_of
from heimdall.infra.s3.failures import S3Error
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
    except (OSError, S3Error) as error:
        reason = error.in_full if isinstance(error, S3Error) else reason_of(error)
        remedy = "give the worker a folder or bucket with free space and write access"
        yield KEEP.wrong(what, f"{settings.keep_to}: {reason}", remedy)
    else:
        yield KEEP.well(what, f"{settings.keep_to} can be written")
