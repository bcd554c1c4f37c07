"""`python -m heimdall_apps.cli` is the `heimdall` command of that interpreter."""

from heimdall_apps.cli.main import app

if __name__ == "__main__":
    app()
