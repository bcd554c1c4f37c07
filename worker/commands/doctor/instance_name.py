"""Check for another worker with the same instance name, which would receive the same commands."""

from collections.abc import Mapping
from typing import Final

from heimdall.amqp.control import ROLL_CALL_S, open_fleet
from heimdall.doctor.finding import Finding, Findings, Part
from heimdall.errors import BrokerUnreachable, CaptureError
from worker.config import Settings

NAME: Final = Part("name")
_WHAT: Final = "another worker of this name"


async def examine_name(settings: Settings, operator_url: str | None, *, named: bool) -> Findings:
    """Ping this worker's name to see whether another worker replies.

    Args:
        settings: of the worker.
        operator_url: of the broker, with a login that may command workers; None = the worker's login.
        named: whether the name was set; otherwise it is generated from host name and process id.

    Yields:
        The finding.
    """
    if not named:
        yield NAME.well(_WHAT, f"each process has its own ({settings.instance})")
        return
    url = operator_url or settings.amqp_url.get_secret_value()
    try:
        async with open_fleet(url) as fleet:
            question = await fleet.ask("ping", f"worker.{settings.instance}")
            if question is not None:
                await question.until(lambda _: False, 2 * ROLL_CALL_S)
    except (BrokerUnreachable, CaptureError) as error:
        cure = "give --operator-url, with a login that may command workers"
        yield NAME.note(_WHAT, f"{settings.instance}: not checked ({error})", cure)
        return
    yield _judged(settings.instance, {} if question is None else question.counts)


def _judged(instance: str, counts: Mapping[str, int]) -> Finding:
    answers = counts.get(instance, 0)
    if answers > 1:
        cure = "give each worker its own HEIMDALL_INSTANCE, or unset it"
        return NAME.wrong(_WHAT, f"{answers} workers answer to {instance}", cure)
    if answers == 1:
        cure = "nothing, if it is this worker; otherwise, give each worker its own HEIMDALL_INSTANCE"
        return NAME.note(_WHAT, f"a worker {instance} is running", cure)
    return NAME.well(_WHAT, f"no worker answers to {instance}")
