"""Bypass FastAPI for jobs, because its middlewares and routing take as long as the endpoint itself."""

from collections.abc import Mapping

from fastapi import Request
from fastapi.routing import APIRoute
from starlette.requests import ClientDisconnect
from starlette.types import ASGIApp, Receive, Scope, Send

from heimdall.gateway.problems import GatewayProblem
from heimdall.gateway.refusals import client_closed, internal_error


class Shortcut:
    """The innermost ASGI middleware.

    Args:
        app: the FastAPI application, which documents the routes and handles all other requests.
        posts: the POST routes by path. Their endpoints take only the request.
    """

    def __init__(self, app: ASGIApp, posts: Mapping[str, APIRoute]) -> None:
        self._app, self._posts = app, posts

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Handle a request."""
        route = self._posts.get(scope["path"]) if scope.get("method") == "POST" else None
        if route is None:
            await self._app(scope, receive, send)
            return
        scope["route"] = route
        try:
            response = await route.endpoint(Request(scope, receive))
        except GatewayProblem as problem:
            response = problem.response()
        except ClientDisconnect:
            response = client_closed()
        except Exception:
            await internal_error()(scope, receive, send)
            raise  # The server logs it.
        await response(scope, receive, send)
