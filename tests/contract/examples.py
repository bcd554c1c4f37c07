"""Helpers that find the documentation's JSON examples. An HTML comment before each one names its schema."""

import json
import re
from dataclasses import dataclass
from typing import Any

import jsonschema_rs

from tests.support.checkout import ROOT

_BLOCK = re.compile(r"(?:<!-- schema: (?P<schema>[a-z-]+) -->\n)?```json\n(?P<text>.*?)\n```", re.DOTALL)
PAGES = (*sorted(ROOT.glob("docs/**/*.md")), ROOT / "schemas/heimdall.sigmf-ext.md")


@dataclass(frozen=True)
class Example:
    """A JSON code block in the documentation."""

    page: str
    line: int
    schema: str | None
    text: str

    @property
    def document(self) -> Any:
        """The code block parsed as JSON."""
        return json.loads(self.text)

    def __str__(self) -> str:
        return f"{self.page}:{self.line} ({self.schema})"


def examples() -> list[Example]:
    """Return all JSON examples in the documentation."""
    return [
        Example(str(page.relative_to(ROOT)), text.count("\n", 0, match.start()) + 1, match["schema"], match["text"])
        for page in PAGES
        for text in [page.read_text(encoding="utf-8")]
        for match in _BLOCK.finditer(text)
    ]


def example(page: str, schema: str) -> Any:
    """Return the first JSON example on a documentation page that uses the given schema."""
    return next(block for block in examples() if block.page == page and block.schema == schema).document


def schema(name: str) -> dict[str, Any]:
    """Load a published schema."""
    document: dict[str, Any] = json.loads((ROOT / f"schemas/{name}.schema.json").read_text(encoding="utf-8"))
    return document


def by_schema(name: str, document: object) -> bool:
    """Return whether `document` is valid according to the published schema `name`."""
    return jsonschema_rs.Draft202012Validator(schema(name)).is_valid(document)
