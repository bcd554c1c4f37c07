"""Measure the time that Chromium needs to draw a full map of fifty sessions with a thousand fixes each.

    python -m bench.map.load --amqp-url amqp://guest:guest@127.0.0.1:PORT/

The fixes are created in the page, so only drawing is measured. The reported time is the CPU time of the page's main
thread, which other programs hardly affect. The frame rate does depend on this machine and its load.
"""

import argparse
import sys
import tempfile
from pathlib import Path
from typing import Final

from selenium import webdriver

from examples.map.browser import browser, counts, emulate, results_shown, until
from examples.map.demo import running_map

FRAMES: Final = 60
READY_S: Final = 60.0
_PAGE: Final = "const page = getElement(document.querySelector('.map-overlay'));"
_FILL: Final = f"""
{_PAGE}
const [count, each] = arguments;
const now_s = Date.now() / 1000;
const news = {{ change: page.seen, now_s, sessions: {{}}, fixes: [], receivers: null }};
for (let session = 0; session < count; session++) {{
  news.sessions[session] = {{ first: 0, colour: session % 10, name: `load-${{session}}`, publisher: null, age_s: 0 }};
  for (let index = 0; index < each; index++) {{
    const turn = index / 50 + session;
    const north = 0.3 * Math.sin(session) + 0.1 * Math.sin(turn);
    const east = 0.3 * Math.cos(session) + 0.1 * Math.cos(0.8 * turn);
    const fix = {{ number: session * each + index + 1, session: String(session), at: [45 + north, 7.6 + east] }};
    const times = {{ time_s: now_s - each + index, arrived_s: now_s - each + index }};
    news.fixes.push({{ ...fix, ...times, frame: "", rings: [], rows: [], candidates: [], doubtful: index % 20 === 0 }});
  }}
}}
page.take(news);
"""
_DRAW: Final = f"""
{_PAGE}
const [frames, done] = arguments;
const began = performance.now();
let drawn = 0;
requestAnimationFrame(function draw() {{
  page.own.layer.redraw();
  if (++drawn < frames) requestAnimationFrame(draw);
  else requestAnimationFrame(() => done((performance.now() - began) / 1000));
}});
"""


def fill(driver: webdriver.Chrome, *, sessions: int, each: int) -> None:
    """Insert sessions directly into a map page that receives no events. `each` is the number of fixes per session."""
    driver.execute_script(_FILL, sessions, each)


def seconds_per_frame(driver: webdriver.Chrome) -> float:
    """Processor time of the page's main thread for each frame, seconds."""
    driver.execute_cdp_cmd("Performance.disable", {})
    driver.execute_cdp_cmd("Performance.enable", {"timeDomain": "threadTicks"})
    try:
        before = _busy_s(driver)
        driver.execute_async_script(_DRAW, FRAMES)
        return (_busy_s(driver) - before) / FRAMES
    finally:
        driver.execute_cdp_cmd("Performance.disable", {})


def frames_per_second(driver: webdriver.Chrome) -> float:
    """Frame rate on this machine at its present load."""
    return float(FRAMES / driver.execute_async_script(_DRAW, FRAMES))


def main() -> int:
    """Run the benchmark and print a summary line. Return 1 if the page does not connect."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--amqp-url", required=True)
    amqp_url: str = parser.parse_args().amqp_url
    with (
        tempfile.TemporaryDirectory() as folder,
        running_map(amqp_url, Path(folder) / "map.log", "--port", 0) as live_map,
        browser() as driver,
    ):
        emulate(driver, 1440, 900)
        driver.get(live_map.link)
        if not until(lambda: results_shown(driver) is not None, READY_S):
            print(f"the page does not connect\n{live_map.process.log_tail()}", file=sys.stderr)
            return 1
        fill(driver, sessions=50, each=1000)
        shown, busy_s = counts(driver), seconds_per_frame(driver)
        fps = frames_per_second(driver)
    print(f"map: sessions={shown['sessions']} fixes={shown['fixes']} ms_per_frame={1000 * busy_s:.1f} fps={fps:.0f}")
    return 0


def _busy_s(driver: webdriver.Chrome) -> float:
    metrics = driver.execute_cdp_cmd("Performance.getMetrics", {})["metrics"]
    return float(next(metric["value"] for metric in metrics if metric["name"] == "TaskDuration"))


if __name__ == "__main__":
    sys.exit(main())
