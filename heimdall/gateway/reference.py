"""The page at `/docs`: a readable form of the OpenAPI document, without resources from other servers."""

from html import escape
from typing import Any, Final

_PAGE: Final = """<!doctype html>
<html lang="en"><meta charset="utf-8"><title>{title}</title>
<style>
body {{ font: 1rem/1.5 system-ui, sans-serif; max-width: 60rem; margin: 2rem auto; padding: 0 1rem }}
h2 {{ font-family: ui-monospace, monospace; font-size: 1rem; margin: 2rem 0 0.5rem }}
td {{ padding-right: 1.5rem; vertical-align: top }} pre {{ background: #f4f6f8; padding: 0.5rem; overflow: auto }}
</style>
<h1>{title} {version}</h1>
<p>For programs: <a href="openapi.json">openapi.json</a>.</p>
{operations}
</html>
"""


def reference(document: dict[str, Any]) -> str:
    """Render the page.

    Args:
        document: the OpenAPI document.
    """
    operations = "".join(
        _operation(method, path, operation)
        for path, methods in document["paths"].items()
        for method, operation in methods.items()
    )
    info = document["info"]
    return _PAGE.format(title=escape(info["title"]), version=escape(info["version"]), operations=operations)


def _operation(method: str, path: str, operation: dict[str, Any]) -> str:
    rows = [(p["name"], p["in"], p.get("description", "")) for p in operation.get("parameters", ())]
    rows += [("body", kind, _kind(one)) for kind, one in operation.get("requestBody", {}).get("content", {}).items()]
    rows += [(status, " ".join(r.get("content", ())), r["description"]) for status, r in operation["responses"].items()]
    token = "<p>Requires a token if the gateway was started with tokens.</p>" if "security" in operation else ""
    head = f"<h2>{method.upper()} {escape(path)}</h2><p>{escape(operation.get('description', ''))}</p>{token}"
    return head + "<table>" + "".join(map(_row, rows)) + "</table>"


def _row(cells: tuple[str, ...]) -> str:
    return "<tr>" + "".join(f"<td>{escape(cell)}</td>" for cell in cells) + "</tr>"


def _kind(content: dict[str, Any]) -> str:
    return str(content["schema"].get("$ref", "parts")).rpartition("/")[2]
