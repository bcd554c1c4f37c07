"""Take the pictures of docs/map.md: the map on a desktop, in dark mode and on a phone.

    python -m examples.map.pictures

Runs real servers and Chromium, and shows half a minute of results from simulated transmitters.
"""

import argparse
import asyncio
import sys
import tempfile
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Final

from selenium import webdriver

from deploy.local.command import run_command
from examples.demo import CONDITIONS, ModelKind, register_demo_model
from examples.map.browser import browser, counts, emulate, screenshot, until
from examples.map.demo import USER, RunningMap, running_map
from examples.map.sources import publish_sources
from heimdall.infra.tasks import cancel_all
from heimdall.simulation.network import TORINO
from heimdall_apps.stack.service import ServiceProcess
from heimdall_apps.stack.stack import Stack

IMAGES: Final = Path("docs/images")
MODEL: Final[ModelKind] = "timing"
"""The kind of model used for the screenshots, the same as the default of `make map`."""
FIXES: Final = 120
PATIENCE_S: Final = 240.0
DESKTOP: Final = (1440, 900)
PHONE: Final = (390, 844)


def take(driver: webdriver.Chrome, folder: Path) -> None:
    """Save screenshots of the live map, which must already show results, to a folder."""
    emulate(driver, *DESKTOP)
    _press(driver, ".map-sessions button.text")
    _press(driver, ".map-tool button")
    screenshot(driver, folder / "map.png")
    _press(driver, ".map-head button")
    screenshot(driver, folder / "map-dark.png")
    _press(driver, ".map-head button")
    _press(driver, "[aria-label='Close the details']")
    emulate(driver, *PHONE, phone=True)
    _press(driver, ".map-menu")  # The details have opened the drawer.
    _press(driver, ".map-tool button")
    screenshot(driver, folder / "map-phone.png")
    _press(driver, ".map-menu")
    screenshot(driver, folder / "map-phone-results.png")


def _press(driver: webdriver.Chrome, selector: str) -> None:
    """Press a button, and wait for animations to finish."""
    driver.execute_script("document.querySelector(arguments[0]).click()", selector)
    driver.execute_async_script(
        """
        const done = arguments[0];
        requestAnimationFrame(() => requestAnimationFrame(async () => {
            await Promise.all(document.getAnimations().map((animation) => animation.finished.catch(() => null)));
            done();
        }));
        """
    )


def main(argv: Sequence[str] | None = None) -> int:
    """Take all pictures. Returns 0 on success."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--folder", type=Path, default=IMAGES)
    arguments = parser.parse_args(argv)
    return run_command(lambda: _make(arguments.folder))


def _make(folder: Path) -> int:
    with Stack.running() as stack, tempfile.TemporaryDirectory() as logs:
        register_demo_model(stack.tracking_uri, kind=MODEL)
        env = {**stack.worker_env(), "HEIMDALL_CONTROL_USERS": USER, "HEIMDALL_INSTANCE": "worker-1"}
        with (
            ServiceProcess([sys.executable, "-m", "worker"], env),
            running_map(stack.broker.url, Path(logs) / "map.log", "--port", 0) as live_map,
            browser() as driver,
        ):
            return asyncio.run(_while_publishing(stack.broker.url, partial(_wait_and_take, driver, live_map, folder)))


async def _while_publishing(amqp_url: str, work: Callable[[], int]) -> int:
    """Run blocking work while the simulated transmitters publish jobs. Publishing ends before the broker stops."""
    publishing = asyncio.create_task(publish_sources(amqp_url, TORINO, CONDITIONS[MODEL]))
    try:
        return await asyncio.to_thread(work)
    finally:
        await cancel_all({publishing}, PATIENCE_S)


def _wait_and_take(driver: webdriver.Chrome, live_map: RunningMap, folder: Path) -> int:
    driver.get(live_map.link)
    if not until(lambda: counts(driver)["fixes"] >= FIXES, PATIENCE_S):
        print(f"too few fixes: {counts(driver)}\n{live_map.process.log_tail()}", file=sys.stderr)
        return 1
    take(driver, folder)
    return 0


if __name__ == "__main__":
    sys.exit(main())
