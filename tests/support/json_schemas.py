"""Validate files with the schemas of the tools that read them."""

from typing import Any

from click.testing import CliRunner


def check_jsonschema(*arguments: str) -> None:
    """Run check-jsonschema in this process, and fail with its report if a file is invalid."""
    from check_jsonschema import main  # noqa: PLC0415 - takes seconds, so not while tests are collected

    checked = CliRunner().invoke(main, arguments)
    assert checked.exit_code == 0, checked.output


def validate_manifest(manifest: dict[str, Any]) -> None:
    """Validate a resource against the Kubernetes 1.31 schemas, rejecting unknown fields.

    Raises:
        ValidationError: kubernetes_validate found the resource invalid.
    """
    from kubernetes_validate import validate  # noqa: PLC0415 - takes seconds, so not while tests are collected

    validate(manifest, "1.31", strict=True)
