"""Admit only those to the map who have opened its link with the token."""

import hmac
from typing import Final

from starlette.datastructures import MutableHeaders
from starlette.requests import HTTPConnection
from starlette.responses import PlainTextResponse
from starlette.types import ASGIApp, Message, Receive, Scope, Send
from starlette.websockets import WebSocketClose

from heimdall_apps.web.server import POLICY_VIOLATION

READY_PATH: Final = "/health/ready"
_REFUSAL: Final = "this map needs its token: open the link that `heimdall map` or `heimdall up` has printed"
_COOKIE_AGE_S: Final = 30 * 86_400


class Login:
    """ASGI middleware that accepts the token in a link, and then sets a cookie for all further requests.

    Browsers send a cookie to every port of its host. So it is only derived from the token, and opens no gateway.
    """

    def __init__(self, app: ASGIApp, token: str) -> None:
        self._app, self._token = app, token.encode()
        name, self._cookie = (hmac.new(self._token, use, "sha256").hexdigest() for use in (b"name", b"cookie"))
        self._name = f"heimdall-map-{name[:8]}"  # Several maps on one host must not replace each other's cookie.

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Handle a request or a WebSocket."""

        async def send_with_cookie(message: Message) -> None:
            if message["type"] == "http.response.start":
                cookie = f"{self._name}={self._cookie}; Path=/; Max-Age={_COOKIE_AGE_S}; HttpOnly; SameSite=Lax"
                MutableHeaders(scope=message).append("set-cookie", cookie)
            await send(message)

        if scope["type"] == "lifespan" or scope["path"] == READY_PATH:
            return await self._app(scope, receive, send)
        request = HTTPConnection(scope)
        if hmac.compare_digest(request.cookies.get(self._name, "").encode(), self._cookie.encode()):
            return await self._app(scope, receive, send)
        if hmac.compare_digest(request.query_params.get("token", "").encode(), self._token):
            return await self._app(scope, receive, send_with_cookie)
        refusal = WebSocketClose(POLICY_VIOLATION) if scope["type"] == "websocket" else PlainTextResponse(_REFUSAL, 403)
        return await refusal(scope, receive, send)
