"""Run a real nginx with the configuration that the manual gives."""

import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from urllib.parse import urlsplit

import httpx
import pytest

from deploy.local import apt
from heimdall_apps.stack.errors import MissingProgram
from heimdall_apps.stack.ports import PortLease
from heimdall_apps.stack.process import OwnedProcess
from tests.support.checkout import ROOT
from tests.support.waiting import PATIENCE_S

_CONFIGURATION = """
daemon off;
master_process off;
pid nginx.pid;
events {{}}
http {{
    access_log off;
    {folders}
    server {{
        listen 127.0.0.1:{port};
        location / {{ return 404; }}
        {location}
    }}
}}
"""
_FOLDERS = " ".join(f"{name}_temp_path {name};" for name in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
"""The default folders are the system's, which only root may write to."""


def documented_location(page: str, path: str, upstream_url: str) -> str:
    """Return a page's nginx block for the location `path`, changed to pass requests to the server of a URL."""
    blocks = re.findall(r"```nginx\n(.*?)```", (ROOT / page).read_text(encoding="utf-8"), re.DOTALL)
    (block,) = (block for block in blocks if f" {path} {{" in block)
    return re.sub(r"127\.0\.0\.1:\d+", urlsplit(upstream_url).netloc, block)


@contextmanager
def running_nginx(location: str, folder: Path) -> Iterator[str]:
    """Run nginx with `location` blocks, and yield its origin. Skip the test if nginx cannot be installed."""
    try:
        program = apt.program("nginx", "nginx-light")
    except MissingProgram as missing:
        pytest.skip(str(missing))
    with PortLease.take() as lease:
        origin = f"http://127.0.0.1:{lease.port}"
        (folder / "nginx.conf").write_text(_CONFIGURATION.format(folders=_FOLDERS, port=lease.port, location=location))
        argv = [program, "-p", str(folder), "-c", "nginx.conf", "-e", "stderr"]
        with OwnedProcess("nginx", argv, {}, folder / "nginx.log").serving(
            lambda: _answers(origin), PATIENCE_S, origin
        ):
            yield origin


def _answers(origin: str) -> bool:
    with suppress(httpx.TransportError):
        httpx.get(origin, trust_env=False)
        return True
    return False
