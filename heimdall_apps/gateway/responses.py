"""Count a large response in the gateway's memory for bodies, until its caller has read it."""

from typing import Final

from fastapi import Response
from starlette.types import Receive, Scope, Send

from heimdall_apps.gateway.bodies import Bodies

_SMALL_BYTES: Final = 64 * 1024
"""uvicorn buffers so much for a connection without waiting, and the kernel usually takes it at once."""


def counted(response: Response, bodies: Bodies, caller: str) -> Response:
    """Return a response that counts towards the caller's quota while it is being sent."""
    return response if len(response.body) <= _SMALL_BYTES else _Counted(response, bodies, caller)


class _Counted(Response):
    def __init__(self, response: Response, bodies: Bodies, caller: str) -> None:
        super().__init__(response.body, response.status_code, response.headers)
        self._bodies, self._caller = bodies, caller

    async def __call__(self, _scope: Scope, _receive: Receive, send: Send) -> None:
        self._bodies.take(self._caller, len(self.body))
        try:
            await send({"type": "http.response.start", "status": self.status_code, "headers": self.raw_headers})
            await send({"type": "http.response.body", "body": self.body, "more_body": True})
            # uvicorn takes a body of any size at once, but the next message only when the buffer has drained.
            await send({"type": "http.response.body"})
        finally:
            self._bodies.give(self._caller, len(self.body))
