"""The files that deploy/passwords.py writes for a site, and for Docker Compose."""

import atexit
import shutil
import tempfile
from functools import cache
from pathlib import Path

from deploy import compose
from deploy.passwords import SHIPPED, Passwords, site_files


@cache
def site_folder():
    """Return a folder with Redis's configuration files and definitions.json. Each user's name is its password."""
    folder = _lasting_folder()
    shutil.copytree(SHIPPED / "redis", folder, dirs_exist_ok=True)
    for name, text in site_files(Passwords(lambda user: user), {}, "").items():
        (folder / name).write_text(text, "utf-8")
    return folder


@cache
def compose_project():
    """Return a folder with docker-compose.yml, and with what `make compose` generates for it."""
    folder = _lasting_folder()
    shutil.copy(SHIPPED.parent / "docker-compose.yml", folder)
    (folder / "deploy").symlink_to(SHIPPED)
    (folder / "examples").symlink_to(SHIPPED.parent / "examples")
    compose.prepare(folder, {})
    return folder


def compose_variables():
    """Return the variables in the `.env` of `compose_project`."""
    return compose.read_variables((compose_project() / compose.ENV_FILE).read_text())


def _lasting_folder():
    folder = Path(tempfile.mkdtemp(prefix="heimdall-site-"))
    atexit.register(shutil.rmtree, folder, ignore_errors=True)
    return folder
