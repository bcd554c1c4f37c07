"""Serve Swagger UI at `/docs`, without loading anything from another host."""

from pathlib import Path
from typing import Final

from fastapi import FastAPI, Response
from fastapi.responses import FileResponse, RedirectResponse
from fastapi_swagger import resources

_PAGE: Final = Path(__file__).with_name("swagger.html")
_SWAGGER_UI: Final = Path(resources.__file__).parent
_ASSETS: Final = ("swagger-ui-bundle.js", "swagger-ui.css", "favicon-32x32.png")


def add_swagger_ui(app: FastAPI) -> None:
    """Add the page, its files below `/docs/`, and a redirection from `/`. None of them needs a token."""

    @app.get("/", include_in_schema=False)
    async def root() -> Response:
        return RedirectResponse("docs")  # Relative, because a proxy may add a prefix to the path.

    _add_file(app, "/docs", _PAGE)
    for name in _ASSETS:
        _add_file(app, f"/docs/{name}", _SWAGGER_UI / name)


def _add_file(app: FastAPI, path: str, file: Path) -> None:
    @app.get(path, include_in_schema=False)
    async def send() -> Response:
        return FileResponse(file)
