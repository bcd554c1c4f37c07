"""The files that deploy/passwords.py writes for a site, with each user's name as its password."""

import atexit
import shutil
import tempfile
from functools import cache
from pathlib import Path

from deploy.passwords import SHIPPED, Passwords, site_files


@cache
def site_folder():
    """Return a folder with Redis's configuration files and definitions.json, in which the administrators can log in."""
    folder = Path(tempfile.mkdtemp(prefix="heimdall-site-"))
    atexit.register(shutil.rmtree, folder, ignore_errors=True)
    shutil.copytree(SHIPPED / "redis", folder, dirs_exist_ok=True)
    for name, text in site_files(Passwords(lambda user: user), {}, "").items():
        (folder / name).write_text(text, "utf-8")
    return folder
