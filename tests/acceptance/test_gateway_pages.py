"""Tests of Swagger UI and of the sample page in Chromium, and of the gateway behind nginx, with the built-in model."""

import json
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx
import numpy as np
import pytest
from selenium import webdriver
from selenium.webdriver import ActionChains
from selenium.webdriver.common.by import By
from selenium.webdriver.remote.webelement import WebElement

from examples.demo import register_demo_model
from examples.map.browser import emulate
from heimdall import load
from heimdall_apps.stack.broker import BrokerServer
from heimdall_apps.stack.ports import PortLease
from heimdall_apps.stack.store import RedisServer
from tests.support.checkout import ROOT
from tests.support.gateways import ALICE, RunningGateway, running_gateway, write_tokens
from tests.support.map_page import requested
from tests.support.nginx import documented_location, running_nginx
from tests.support.pages import Terminal, blocks
from tests.support.station import PATIENCE_S, Station
from tests.support.waiting import wait_until
from tests.support.worlds import serving_station

pytestmark = pytest.mark.slow
METADATA, DATASET = ROOT / "examples/scene.sigmf-meta", ROOT / "examples/scene.sigmf-data"
PREDICT = "/api/v1/inference/predict"
OPERATION = f".opblock:has([data-path='{PREDICT}'])"


@pytest.fixture(scope="module")
def builtin(
    broker: BrokerServer, redis_server: RedisServer, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Station]:
    """Start a worker with the model that `heimdall up` serves by default."""
    uri = f"sqlite:///{tmp_path_factory.mktemp('registry')}/mlflow.db"
    register_demo_model(uri, "heimdall", kind="builtin")
    with serving_station(broker, redis_server, uri) as deployment:
        yield deployment


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Serve the sample page, and yield its origin."""
    location = f"location /docs/ {{ root {ROOT}; }}"
    with running_nginx(location, tmp_path_factory.mktemp("site")) as origin:
        yield origin


@pytest.fixture(scope="module")
def gateway(
    builtin: Station, broker: BrokerServer, site: str, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[RunningGateway]:
    """Start a gateway that requires tokens, and allows the sample page's origin."""
    tokens = write_tokens(broker, builtin, tmp_path_factory.mktemp("tokens"))
    with running_gateway(builtin, "--tokens", str(tokens), "--cors-origin", site) as running:
        yield running


@pytest.fixture(scope="module")
def proxied(gateway: RunningGateway, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Put nginx with the manual's configuration before the gateway, and yield the gateway's URL there."""
    location = documented_location("docs/gateway.md", "/heimdall/", gateway.process.http_url)
    with running_nginx(location, tmp_path_factory.mktemp("proxy")) as origin:
        yield f"{origin}/heimdall"


def element(driver: webdriver.Chrome, selector: str) -> WebElement:
    """Wait for an element."""
    return wait_until(lambda: driver.find_elements(By.CSS_SELECTOR, selector), selector)[0]


def open_predict(driver: webdriver.Chrome, url: str) -> None:
    """Open Swagger UI, enter a token, and unfold the operation that locates."""
    driver.get(f"{url}/")
    element(driver, "button.authorize").click()
    element(driver, ".modal-ux input").send_keys(ALICE)
    element(driver, ".modal-ux button.authorize").click()
    element(driver, ".modal-ux .btn-done").click()
    element(driver, f"{OPERATION} .opblock-summary-control").click()


def execute(driver: webdriver.Chrome) -> dict[str, Any]:
    """Send Swagger UI's request, and return the response that it shows."""
    element(driver, f"{OPERATION} button.execute").click()
    return json.loads(element(driver, ".live-responses-table .highlight-code code").get_attribute("textContent"))


def test_swagger_ui_gets_a_fix_for_its_example_under_a_path_prefix(driver: webdriver.Chrome, proxied: str) -> None:
    """The example needs no change, and the page requests nothing but the gateway's own files."""
    driver.get("about:blank")
    requested(driver)
    open_predict(driver, proxied)
    assert "`" not in element(driver, ".information-container").text
    element(driver, f"{OPERATION} .opblock-section-request-body [data-name=model]").click()
    wait_until(lambda: "iq_data" in element(driver, f"{OPERATION} .opblock-section-request-body").text)
    element(driver, f"{OPERATION} .opblock-section-request-body [data-name=example]").click()
    result = execute(driver)
    assert result.get("position") == pytest.approx({"latitude": 45.07, "longitude": 7.686}, abs=1e-4), result
    assert (result["publisher"], result["flags"], result.get("warnings", [])) == ("alice", [], [])
    assert [url for url in requested(driver) if not url.startswith((proxied, "data:", "blob:"))] == []


def test_swagger_ui_uploads_a_recording(driver: webdriver.Chrome, gateway: RunningGateway) -> None:
    """The form has a field for each file, and those that stay empty do no harm."""
    open_predict(driver, gateway.process.http_url)
    element(driver, f"{OPERATION} .opblock-section-request-body option[value='multipart/form-data']").click()
    for name, file in (("metadata", METADATA), ("dataset", DATASET)):
        element(driver, f"[data-property-name={name}] input[type=file]").send_keys(str(file))
    result = execute(driver)
    assert "position" in result, result


async def test_event_stream_passes_through_nginx_with_a_token(proxied: str) -> None:
    """A result arrives while the stream is open, so nginx does not buffer it. Without the token, there is none."""
    async with httpx.AsyncClient(base_url=proxied, timeout=PATIENCE_S, trust_env=False) as http:
        assert (await http.get("/api/v1/events")).status_code == 401
        http.headers["Authorization"] = f"Bearer {ALICE}"
        async with http.stream("GET", "/api/v1/events", params={"session_id": "streamed"}) as stream:
            files = {"metadata": METADATA.read_bytes(), "dataset": DATASET.read_bytes()}
            answer = await http.post(PREDICT, files=files, params={"session_id": "streamed"})
            event = await anext(line async for line in stream.aiter_lines() if line.startswith("data: "))
    assert json.loads(event.removeprefix("data: "))["data"] == answer.json()


class SamplePage:
    """Drives docs/locate-page.html."""

    def __init__(self, driver: webdriver.Chrome, url: str, gateway_url: str) -> None:
        self.driver = driver
        driver.get(f"{url}?gateway={gateway_url}")
        driver.find_element(By.ID, "token").send_keys(ALICE)
        self.button = driver.find_element(By.ID, "locate")

    def choose(self, *files: Path) -> None:
        """Replace the chosen files."""
        field = self.driver.find_element(By.ID, "files")
        field.clear()
        field.send_keys("\n".join(map(str, files)))

    def locate(self, *files: Path) -> None:
        """Send files, and wait for the outcome."""
        self.choose(*files)
        self.button.click()
        self.wait()

    def wait(self) -> None:
        """Wait for a position or a problem."""
        wait_until(lambda: self.text("position") or self.text("problem"))

    def text(self, name: str) -> str:
        """Return the visible text of the element with an id."""
        return self.driver.find_element(By.ID, name).text


@pytest.fixture
def sample(driver: webdriver.Chrome, site: str, gateway: RunningGateway) -> SamplePage:
    """Open the sample page. Its gateway's address has a trailing slash."""
    return SamplePage(driver, f"{site}/docs/locate-page.html", f"{gateway.process.http_url}/")


@pytest.mark.parametrize("host", ["evil.example", "127.0.0.1.evil.example", "127.0.0.1:80@evil.example"])
def test_sample_page_ignores_an_untrusted_gateway_in_its_link(driver: webdriver.Chrome, site: str, host: str) -> None:
    """A crafted link cannot make the page send the user's token to another host."""
    driver.get(f"{site}/docs/locate-page.html?gateway=http://{host}")
    assert driver.find_element(By.ID, "gateway").get_attribute("value") == "http://127.0.0.1:8090"


def test_sample_page_shows_a_position_only_for_the_last_upload(sample: SamplePage, builtin: Station) -> None:
    """The previous position and its drawing are gone while an upload waits, and after one has failed."""
    sample.locate(METADATA, DATASET)
    assert sample.text("position").startswith("45.11"), sample.text("problem")
    assert len(sample.driver.find_elements(By.CSS_SELECTOR, "#drawing path")) == 2
    builtin.workers[0].pause()
    try:
        sample.button.click()
        assert (sample.text("progress"), sample.text("result"), sample.button.is_enabled()) == ("Locating…", "", False)
    finally:
        builtin.workers[0].resume()
    sample.wait()
    sample.locate(DATASET)
    assert "files do not form one recording" in sample.text("problem")
    assert not sample.text("result")
    assert not sample.driver.find_element(By.ID, "drawing").is_displayed()


def test_sample_page_says_that_three_receivers_cannot_check_a_fix(sample: SamplePage, tmp_path: Path) -> None:
    """The page shows the notes of the quality checks, which set no flag."""
    metadata = json.loads(METADATA.read_text())
    about, kept = metadata["global"], [0, 2, 10]
    samples = np.fromfile(DATASET, "<i4").reshape(-1, about["core:num_channels"])
    about.pop("core:sha512", None)
    about |= {"core:num_channels": 3, "heimdall:receivers": [about["heimdall:receivers"][index] for index in kept]}
    (tmp_path / "three.sigmf-meta").write_text(json.dumps(metadata))
    (tmp_path / "three.sigmf-data").write_bytes(samples[:, kept].tobytes())
    sample.locate(tmp_path / "three.sigmf-meta", tmp_path / "three.sigmf-data")
    assert "too few to check" in sample.text("warnings"), sample.text("problem")


def test_sample_page_sends_one_job_for_a_double_click(sample: SamplePage) -> None:
    """The second click is ignored both while the job waits and if its answer has already come."""
    sample.choose(METADATA, DATASET)
    sample.driver.execute_script("window.sent = 0; form.addEventListener('submit', () => sent++)")
    ActionChains(sample.driver).double_click(sample.button).perform()
    sample.wait()
    sample.driver.execute_script(
        "arguments[0].dispatchEvent(new MouseEvent('click', arguments[1]))",
        sample.button,
        {"detail": 2, "cancelable": True},
    )
    assert sample.driver.execute_script("return sent") == 1


def test_sample_page_explains_why_it_gets_no_response(
    driver: webdriver.Chrome, site: str, gateway: RunningGateway
) -> None:
    """It tells a refused origin from a gateway that is not running, and from another server."""
    with PortLease.take() as unused:
        for page_url, gateway_url, advice in (
            ((ROOT / "docs/locate-page.html").as_uri(), gateway.process.http_url, "Start it with --cors-origin null"),
            (f"{site}/docs/locate-page.html", f"http://127.0.0.1:{unused.port}", "No gateway answers at"),
            (f"{site}/docs/locate-page.html", site, "answered with status 404"),
        ):
            sample = SamplePage(driver, page_url, gateway_url)
            sample.locate(METADATA, DATASET)
            assert advice in sample.text("problem")


def test_sample_page_fits_a_phone(sample: SamplePage) -> None:
    """The page is laid out for the screen's own width, and does not scroll sideways."""
    emulate(sample.driver, 390, 844, phone=True)
    try:
        sample.locate(METADATA, DATASET)
        assert sample.driver.execute_script("return [innerWidth, document.documentElement.scrollWidth]") == [390, 390]
    finally:
        sample.driver.execute_cdp_cmd("Emulation.clearDeviceMetricsOverride", {})


@pytest.mark.skipif(not shutil.which("curl"), reason="curl is not installed")
def test_curl_commands_of_the_manual_run_as_written(
    gateway: RunningGateway, builtin: Station, tmp_path_factory: pytest.TempPathFactory
) -> None:
    """The upload gets a fix, and the list then draws it. Only the gateway's port is changed."""
    terminal, scene = Terminal(builtin, tmp_path_factory.mktemp("reader")), load(METADATA).capture
    terminal.environment["HEIMDALL_GATEWAY_TOKEN"] = ALICE
    rows = ["name,latitude,longitude"]
    for name, samples, receiver in zip(("roof", "hill", "dam"), scene.array(), scene.receivers, strict=False):
        np.save(terminal.folder / f"{name}.npy", samples)
        rows.append(f"{name},{receiver.geolocation.latitude},{receiver.geolocation.longitude}")
    (terminal.folder / "receivers.csv").write_text("\n".join(rows))
    printed = {}
    documented = {block.name: block for block in blocks("docs/gateway.md")}
    for block in (documented["upload"], documented["recent"]):
        text = block.text.replace("http://127.0.0.1:8090", gateway.process.http_url).replace("curl", "curl --silent")
        printed[block.name] = json.loads(terminal.run(block._replace(text=text))[1])
    result = printed["upload"]
    assert {receiver["id"] for receiver in result.get("receivers_used", ())} == {"roof", "hill", "dam"}, result
    assert f"{result['job_id']}/0/fix" in [feature["id"] for feature in printed["recent"]["features"]]
