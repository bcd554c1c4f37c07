"""Check reply addresses, and make replies."""

import re
from typing import Final

from heimdall.job_errors import MalformedEnvelope
from worker.amqp.direct_reply import DIRECT, node_of
from worker.amqp.publishing import Publication

_BROKER_NAMED: Final = re.compile(r"amq\.(?:gen|dyn)-[\x21-\x7e]{1,200}", re.ASCII)
_NAME: Final = re.compile(r"[^.]+")
_USER_QUEUE: Final = "heimdall.reply."
_MAX_QUEUE_NAME: Final = 255


def refuse_reply_to(reply_to: str | None, user_id: str | None) -> MalformedEnvelope | None:
    """Accept addresses that cannot be guessed, and queues of the job's own user; return an error for any other."""
    if not reply_to or _BROKER_NAMED.fullmatch(reply_to) or node_of(reply_to):
        return None
    own = f"{_USER_QUEUE}{user_id}." if user_id else None
    # The rest must not contain a dot: `heimdall.reply.alice.admin.q` belongs to the user `alice.admin`, not to `alice`.
    if own and reply_to.startswith(own) and _NAME.fullmatch(reply_to, len(own)) and len(reply_to) <= _MAX_QUEUE_NAME:
        return None
    return MalformedEnvelope(
        f"reply_to {reply_to!r:.140} is refused: use direct reply-to, a queue the broker named (amq.gen-…, "
        f"amq.dyn-…), or {_USER_QUEUE}<user>.<name> with user_id set to <user>, and no dot in <name>"
    )


def reply_publication(reply_to: str, body: bytes, content_type: str, correlation_id: str | None) -> Publication:
    """Make a reply. It is mandatory, to learn whether a queue accepts it, except for direct reply-to.

    A direct reply has no queue, so the broker returns every mandatory one, even if it has delivered it to the requester
    (observed with RabbitMQ 3.10).
    """
    return Publication(
        exchange="",
        routing_key=reply_to,
        body=body,
        content_type=content_type,
        mandatory=not reply_to.startswith(DIRECT),
        correlation_id=correlation_id,
    )
