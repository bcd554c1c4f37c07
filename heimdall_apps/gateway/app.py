"""The gateway's routes and middlewares."""

import time
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager
from importlib.metadata import PackageNotFoundError, version
from typing import Annotated, Any, Final

import orjson
from fastapi import APIRouter, FastAPI, Header, Path, Query, Request, Response
from fastapi.responses import StreamingResponse
from fastapi.routing import APIRoute
from starlette.middleware.cors import CORSMiddleware
from starlette.types import ASGIApp

from heimdall.wire.context import CONTEXT_HEADER
from heimdall.wire.job import JSON_CONTENT_TYPE, SessionId
from heimdall.wire.time import format_datetime_ns
from heimdall_apps.gateway import openapi
from heimdall_apps.gateway.listing import ListQuery
from heimdall_apps.gateway.metrics import CONTENT_TYPE, CountResponses
from heimdall_apps.gateway.problems import GatewayProblem, add_handlers
from heimdall_apps.gateway.service import Gateway
from heimdall_apps.gateway.submission import TRACE_HEADERS
from heimdall_apps.gateway.swagger import add_swagger_ui
from heimdall_apps.gateway.tokens import Role
from heimdall_apps.web.server import Guard

_DESCRIPTION: Final = (
    "Locates radio transmitters. Send the IQ recordings of several receivers, or the times at which they received a "
    "transmission, and get a position with its error ellipses. Errors are problem details (RFC 9457) with a stable "
    "`code`. `predict`, `predict/batch` and `health` are served both at the root and below `/api/v1/inference/`."
)
_EVENT_STREAM: Final = "text/event-stream"
_UNBUFFERED: Final = {"Cache-Control": "no-store", "X-Accel-Buffering": "no"}
"""Response headers that stop caches and proxies such as nginx from buffering the event stream."""
_JOB: Final = (400, 401, 403, 408, 409, 413, 415, 422, 429, 500, 502, 503, 504)
_EITHER: Final = {"anyOf": [openapi.ref("LocalizationResult"), openapi.ref("BatchResult")]}
_PAGE: Final = (401, 403, 503)
_LOOPBACK: Final = ("localhost", "127.0.0.1", "::1", "")
"""The values of the `Host` header that are accepted when authentication is disabled.

Checking the header blocks requests from malicious web pages. An empty value is safe, because browsers never send one.
"""
_REFUSALS: Final = {
    "host": "this host name is not allowed: with --no-auth, the gateway accepts only localhost, 127.0.0.1 and [::1]",
    "origin": (
        "cross-origin requests from this origin are not allowed: start the gateway with --cors-origin to allow it"
    ),
}

Handler = Callable[[Request], Coroutine[Any, Any, Response]]
JobId = Annotated[str, Path(pattern=openapi.ID_PATTERN, description="Id of the job.")]
LastEvent = Annotated[
    str | None,
    Header(
        alias="Last-Event-ID",
        max_length=200,
        description="Id of the last event received; the stream continues after it.",
    ),
]
Session = Annotated[SessionId | None, Query(description="Only events of this session.")]


def make_app(gateway: Gateway) -> ASGIApp:
    """Build the FastAPI application, whose lifespan handler starts and stops the gateway."""

    @asynccontextmanager
    async def lifespan(_: FastAPI) -> AsyncIterator[None]:
        async with gateway.running():
            yield

    options = gateway.options
    app = FastAPI(
        title="Heimdall gateway",
        version=_version(),
        description=_DESCRIPTION,
        lifespan=lifespan,
        docs=None,
        redirect_slashes=False,  # It would redirect to an address that clients of a proxy cannot reach.
    )
    _add_jobs(app, gateway)
    _add_outcomes(app, gateway)
    _add_model(app, gateway)
    _add_operation(app, gateway)
    add_swagger_ui(app)
    add_handlers(app)
    _add_description(app, secured=options.tokens is not None)
    served: ASGIApp = app  # Wrapped, because FastAPI would answer unexpected errors outside of its middlewares.
    if options.origins:
        served = CORSMiddleware(
            served,
            allow_origins=options.origins,
            allow_methods=["GET", "POST"],
            allow_headers=[
                "Authorization",
                "Content-Type",
                "Idempotency-Key",
                "Last-Event-ID",
                CONTEXT_HEADER,
                *TRACE_HEADERS,
            ],
            expose_headers=["Retry-After"],
            allow_private_network=True,
        )
    guarded = Guard(
        served,
        lambda host: options.tokens is not None or host in _LOOPBACK,
        # A proxy may change the host; the browser then still knows that the page is the gateway's own.
        lambda headers: headers["origin"] in options.origins or headers.get("sec-fetch-site") == "same-origin",
        lambda refused: GatewayProblem("forbidden", _REFUSALS[refused]).response(),
    )
    return CountResponses(guarded, gateway.metrics)


def _add_description(app: FastAPI, *, secured: bool) -> None:
    document: list[dict[str, Any]] = []

    def described() -> dict[str, Any]:
        if not document:
            document.append(openapi.describe(app, secured=secured))
        return document[0]

    app.openapi = described  # type: ignore[method-assign]  # FastAPI's documented way to extend the schema.


def _router_for(gateway: Gateway, role: Role) -> APIRouter:
    """Return a router whose routes first check that the caller's token has the given role."""

    class Guarded(APIRoute):
        def get_route_handler(self) -> Handler:
            handler = super().get_route_handler()

            async def handle(request: Request) -> Response:
                request.state.caller = gateway.caller(request, role)
                return await handler(request)

            return handle

    return APIRouter(route_class=Guarded)


def _add_jobs(app: FastAPI, gateway: Gateway) -> None:
    @app.post("/predict", include_in_schema=False)
    @app.post(
        "/api/v1/inference/predict",
        response_class=Response,
        responses=openapi.answers(_EITHER, *_JOB),
        openapi_extra=openapi.job("JsonJob"),
    )
    async def predict(request: Request) -> Response:
        """Locate a transmitter, and wait for the worker's answer."""
        return await gateway.predict(request, batch=False)

    @app.post("/predict/batch", include_in_schema=False)
    @app.post(
        "/api/v1/inference/predict/batch",
        response_class=Response,
        responses=openapi.answers(openapi.ref("BatchResult"), *_JOB),
        openapi_extra=openapi.job("JsonBatch"),
    )
    async def predict_batch(request: Request) -> Response:
        """Locate 1 to 100 samples in one job."""
        return await gateway.predict(request, batch=True)


def _add_outcomes(app: FastAPI, gateway: Gateway) -> None:
    read = _router_for(gateway, Role.READ)

    @read.get(
        "/api/v1/results",
        response_class=Response,
        responses=openapi.list_answers(_EITHER, 400, 401, 403, 429, 503),
        openapi_extra=openapi.SECURED,
    )
    async def results(request: Request, query: Annotated[ListQuery, Query()]) -> Response:
        """List the latest results that the caller may see, newest first."""
        return await gateway.results(request.state.caller, query)

    @read.get(
        "/api/v1/results/{job_id}",
        response_class=Response,
        responses=openapi.outcome_answers(_EITHER, 400, 401, 403, 404, 503),
        openapi_extra=openapi.SECURED,
    )
    async def result(request: Request, job_id: JobId) -> Response:
        """Return the stored result or error of a job that the caller submitted."""
        return await gateway.result(request.state.caller, job_id)

    @read.get(
        "/api/v1/events",
        response_class=Response,
        responses=openapi.answers({"type": "string"}, 400, 401, 403, 429, 503, content_type=_EVENT_STREAM),
        openapi_extra=openapi.SECURED,
    )
    async def events(request: Request, session_id: Session = None, last: LastEvent = None) -> Response:
        """Live results and failures, as Server-Sent Events. A `gap` event means that some were missed."""
        frames = await gateway.events(request.state.caller, session_id, last)
        return StreamingResponse(frames, headers=_UNBUFFERED, media_type=_EVENT_STREAM)

    app.include_router(read)


def _add_model(app: FastAPI, gateway: Gateway) -> None:
    read, operate = _router_for(gateway, Role.READ), _router_for(gateway, Role.OPERATE)

    def add(name: str, text: str) -> None:
        path = f"/model/{name}"

        async def page() -> Response:
            return Response(await gateway.pages.get(path), media_type=JSON_CONTENT_TYPE)

        read.add_api_route(
            path, page, description=text, response_class=Response, responses=openapi.answers(None, *_PAGE),
            openapi_extra=openapi.SECURED, operation_id=f"model_{name}", summary=text,
        )  # fmt: skip

    add("info", "The model that a worker serves")
    add("versions", "All model versions that a worker serves")
    add("performance", "All model versions that a worker serves, with performance figures")
    replies = {"type": "object", "properties": {"workers": {"type": "array", "items": openapi.ref("CommandReply")}}}

    @operate.post(
        "/model/reload",
        response_class=Response,
        responses=openapi.answers(replies, 400, 401, 403, 408, 409, 413, 429, 503, 504),
        openapi_extra=openapi.SECURED | openapi.optional_body("ReloadOrder"),
    )
    async def model_reload(request: Request) -> Response:
        """Tell all workers to load the model versions now selected in the registry. Requires the role `operate`."""
        return _json({"workers": await gateway.reload(request.state.caller, request)})

    app.include_router(read)
    app.include_router(operate)


def _add_operation(app: FastAPI, gateway: Gateway) -> None:
    def health(*troubles: str | None, **more: Any) -> Response:
        problems = [trouble for trouble in troubles if trouble]
        document = {"status": "unavailable" if problems else "ok", "problems": problems}
        return _json(document | more, 503 if problems else 200)

    @app.get("/api/v1/inference/health", include_in_schema=False)
    @app.get("/health", response_class=Response, responses=openapi.health_answers())
    async def service() -> Response:
        """Whether jobs can be answered: the gateway is ready, and a worker serves a model."""
        no_model = await gateway.pages.trouble()
        about = {"service": "heimdall", "version": app.version, "timestamp": format_datetime_ns(time.time_ns())}
        return health(gateway.hub.trouble, no_model, model_ready=no_model is None, **about)

    @app.get("/health/live", response_class=Response, responses=openapi.health_answers())
    async def live() -> Response:
        """Liveness: whether this process responds."""
        return health()

    @app.get("/health/ready", response_class=Response, responses=openapi.health_answers())
    async def ready() -> Response:
        """Readiness: whether the gateway is connected to the broker and subscribed to events."""
        return health(gateway.hub.trouble)

    @app.get("/health/startup", response_class=Response, responses=openapi.health_answers())
    async def startup() -> Response:
        """Whether startup has completed."""
        return health()

    read = _router_for(gateway, Role.READ)

    @read.get(
        "/metrics",
        response_class=Response,
        responses=openapi.answers({"type": "string"}, 401, 403, content_type="text/plain"),
        openapi_extra=openapi.SECURED,
    )
    async def metrics() -> Response:
        """Metrics in the Prometheus text format."""
        return Response(gateway.metrics.render(), headers={"Content-Type": CONTENT_TYPE})

    app.include_router(read)


def _json(document: Any, status: int = 200) -> Response:
    return Response(orjson.dumps(document), status, media_type=JSON_CONTENT_TYPE)


def _version() -> str:
    try:
        return version("heimdall-worker")
    except PackageNotFoundError:
        return "0"
