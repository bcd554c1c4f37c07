"""`python -m client.cli`, the released name of `python -m heimdall.cli`."""

from heimdall.cli import app

if __name__ == "__main__":
    app()
