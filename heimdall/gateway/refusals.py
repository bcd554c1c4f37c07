"""Exception handlers: every failed request gets a problem document."""

from typing import Final

from fastapi import FastAPI, Request, Response
from fastapi.exceptions import RequestValidationError
from starlette.exceptions import HTTPException
from starlette.requests import ClientDisconnect

from heimdall.gateway.problems import GatewayProblem

_METHOD_NOT_ALLOWED: Final = 405
_CLIENT_CLOSED: Final = 499
"""For the metrics; the client has already disconnected."""


def add_handlers(app: FastAPI) -> None:
    """Register handlers for all exceptions."""
    app.add_exception_handler(GatewayProblem, _refused)
    app.add_exception_handler(RequestValidationError, _invalid)
    app.add_exception_handler(HTTPException, _no_route)
    app.add_exception_handler(ClientDisconnect, _gone)
    app.add_exception_handler(Exception, _failed)


async def _refused(_: Request, problem: Exception) -> Response:
    assert isinstance(problem, GatewayProblem)
    return problem.response()


async def _invalid(_: Request, error: Exception) -> Response:
    assert isinstance(error, RequestValidationError)
    first = error.errors()[0]
    where = "/".join(str(part) for part in first["loc"])
    return GatewayProblem("malformed_request", f"{where}: {first['msg'].removeprefix('Value error, ')}").response()


async def _no_route(request: Request, error: Exception) -> Response:
    assert isinstance(error, HTTPException)
    if error.status_code == _METHOD_NOT_ALLOWED:
        allow = (error.headers or {}).get("Allow")
        return GatewayProblem("method_not_allowed", f"{request.method} is not supported here", allow=allow).response()
    return GatewayProblem("not_found", f"no such path: {request.url.path[:100]}; see /docs").response()


def client_closed() -> Response:
    """The response for a client that disconnected."""
    return Response(status_code=_CLIENT_CLOSED)


async def _gone(_: Request, __: Exception) -> Response:
    return client_closed()


def internal_error() -> Response:
    """The response after an unexpected exception."""
    return GatewayProblem("internal", "see the gateway's log").response()


async def _failed(_: Request, __: Exception) -> Response:
    return internal_error()
