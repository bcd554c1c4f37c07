"""Where the repository lies, for tests that read its examples, pages and manifests."""

from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
