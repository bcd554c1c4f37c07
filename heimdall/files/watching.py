"""Watch folders."""

from heimdall.files.folders import watch

__all__ = ["watch"]
