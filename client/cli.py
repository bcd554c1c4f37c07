"""The old name of `python -m heimdall.cli`, kept for compatibility."""

from heimdall.cli import app

if __name__ == "__main__":
    app()
