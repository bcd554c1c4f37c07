"""Tests that every input type and output format gives the same fix and warnings for one scene."""

import asyncio
import csv
import html
import io
import json
import math
import re
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from uuid import uuid4

import aio_pika
import numpy as np
import pytest
import typer
from typer.testing import CliRunner

import heimdall
from heimdall.client.steps import read
from heimdall.inference.builtin import BUILTIN
from heimdall.inputs.receivers.listed import frame_of
from heimdall.wire.events import EXCHANGE
from heimdall_apps.cli.main import app
from heimdall_apps.cli.options.applying import RULES
from tests.support import wandering
from tests.support.gateways import ALICE, running_gateway, write_tokens
from tests.support.models import metadata, tone
from tests.support.stack import management
from tests.support.stamps import NOON
from tests.support.station import command
from tests.support.waiting import until

TABLE = "iq/receivers.csv"
FILES = [f"iq/{name}.sigmf-meta" for name in wandering.SITES_M]
RECORDINGS, STAMPS = f"--receivers {TABLE} {' '.join(FILES)}", f"--receivers {TABLE} --arrivals"
WITHIN_M = 15
"""Maximum position error in metres.

For comparison, the error ellipse is 25 m, a clock calibration evaluated at the wrong time causes 300 m of error, and a
lost coordinate frame causes thousands of kilometres.
"""

LOCATE = {
    "files": RECORDINGS,
    "part": f"--duration 0.2 {RECORDINGS}",
    "windows": f"--window-ms 200 {RECORDINGS}",
    "tracks": f"--tracks --window-ms 400 {RECORDINGS}",
    "ci16": f"--ci16 --resample 80k {RECORDINGS}",
    "all": f"--all {RECORDINGS}",
    "watch": "--watch iq",
    "watch in windows": "--watch --window-ms 200 --tracks iq",
    "watch all": "--watch --all iq",
    "table": f"{STAMPS} stamps.csv",
    "stream": f"--tracks {STAMPS} -",
    "uplinks": f"{STAMPS} uplinks.json",
}
PUBLISH = {
    "publish": RECORDINGS,
    "publish in windows": f"--window-ms 500 {RECORDINGS}",
    "publish all": f"--all {RECORDINGS}",
}
OUTPUTS = ("--verbose", "--json", "--csv", "--geojson", "--geojson-seq", "--kml", "--cot", "--map")
DISTANCES = {
    "--json": r'"distance_m":([\d.]+)()',
    "--geojson": r'"distance_to_Van_m":([\d.]+)()',
    "--geojson-seq": r'"distance_to_Van_m":([\d.]+)()',
    "--kml": r'"distance_to_Van_m"><value>([\d.]+)()',
}


@pytest.fixture(scope="module", params=["degrees", pytest.param("metres", marks=pytest.mark.slow)])
def scene(request, tmp_path_factory):
    """Write the test scene, and return its folder and its ground truth in the receivers' coordinates."""
    folder, in_metres = tmp_path_factory.mktemp(request.param), request.param == "metres"
    wandering.write(folder, in_metres=in_metres)
    truth = wandering.TRUTH_M if in_metres else wandering.degrees(wandering.TRUTH_M)
    return SimpleNamespace(folder=folder, in_metres=in_metres, truth=truth, mark="Van={},{}".format(*truth))


@pytest.fixture
async def run(scene, shared_station, jobs, monkeypatch):
    """Return a function that runs a CLI command in the scene's folder.

    A worker serves the built-in model, and `--watch` stops after one scan.
    """
    if not hasattr(shared_station, "has_builtin"):
        shared_station.has_builtin = shared_station.registry.register(BUILTIN, alias="production")
        await command(jobs, command="reload")
    monkeypatch.chdir(scene.folder)
    monkeypatch.setattr(read, "SceneWatcher", partial(read.SceneWatcher, settled_s=0))
    monkeypatch.setattr(read, "time", SimpleNamespace(sleep=press_ctrl_c))
    Path("page.html").unlink(missing_ok=True)
    env = {"HEIMDALL_AMQP_URL": shared_station.amqp_url, "HEIMDALL_REDIS_URL": shared_station.redis_url}
    for name, value in env.items():
        monkeypatch.setenv(name, value)

    async def invoke(line):
        return await asyncio.to_thread(CliRunner().invoke, app, line.split(), input=Path("stamps.csv").read_text())

    return invoke


def press_ctrl_c(_):
    """Raise `KeyboardInterrupt` in place of the sleep between two folder scans."""
    raise KeyboardInterrupt


def asking(output, scene):
    """Return the CLI options that select an output format and put a marker at the true position."""
    return f"--mark {scene.mark} {'--map page.html' if output == '--map' else output}"


def check_output(output, ran, scene):
    """Assert that the first fix is at the marker, uses the right frame and warns of the faulty receiver."""
    assert ran.exit_code in {0, 1}, ran.output  # Windows without the burst have no fix.
    text = html.unescape(Path("page.html").read_text() if output == "--map" else ran.stdout)
    if output == "--csv":
        row = next(line for line in csv.DictReader(io.StringIO(text)) if not line["error"])
        distance_m, is_local = float(row["distance_to_Van_m"]), bool(row.get("x_m"))
        assert row["time"].startswith(NOON[:19])
    else:
        number, unit = re.search(DISTANCES.get(output, r"Van is ([\d.,]+) (c?m|km)"), text).groups()
        distance_m = float(number) * {"cm": 0.01, "km": 1e3}.get(unit, 1)
        is_local = bool(re.search(r'"x_m"|x \d+\.\d+ m', text)) or (output == "--cot" and "0° N 0° E" in ran.stderr)
    assert distance_m < WITHIN_M
    assert is_local == scene.in_metres
    assert wandering.DOUBT in text


def pairs(ways):
    """Return a pytest parameter for each combination of input type and output format.

    All are marked slow, except those with JSON output or the first input type.
    """
    return [
        pytest.param(way, output, marks=[] if output == "--json" or not index else [pytest.mark.slow])
        for index, way in enumerate(ways)
        for output in OUTPUTS
    ]


@pytest.mark.parametrize("where", ["--local", "--timeout=120"])
@pytest.mark.parametrize(("way", "output"), pairs(LOCATE))
async def test_locate_gives_the_same_fix_for_every_input_and_output_type(run, scene, way, where, output):
    """Every combination works both locally and through the queue."""
    ran = await run(f"locate {where} {asking(output, scene)} {LOCATE[way]}")
    if way == "uplinks" and scene.in_metres:
        assert (ran.exit_code, "uplinks have latitudes and longitudes" in ran.stderr) == (2, True)
    else:
        check_output(output, ran, scene)


@pytest.mark.parametrize(("way", "output"), pairs(PUBLISH))
async def test_result_command_shows_a_published_fix_in_every_format(run, scene, way, output):
    """`heimdall result` shows the fix correctly without access to the receiver table."""
    job_id = json.loads((await run(f"publish --json --ask 0 {PUBLISH[way]}")).stdout.splitlines()[0])["job_id"]
    check_output(output, await run(f"result --wait 120 {asking(output, scene)} {job_id}"), scene)


@pytest.mark.parametrize("output", [*OUTPUTS, "--tracks"])
async def test_follow_command_shows_the_fix_in_every_format(run, scene, output, broker, shared_station):
    """`heimdall follow` shows the same fix and warning as `heimdall locate`."""
    session = uuid4().hex
    bindings = f"/exchanges/{shared_station.amqp_url.rpartition('/')[2]}/{EXCHANGE}/bindings/source"
    bound = partial(asyncio.to_thread, management, broker, "GET", bindings)
    before = {binding["destination"] for binding in await bound()}

    async def is_bound():
        return (
            sum(binding["destination"] not in before for binding in await bound()) >= 4
        )  # Two queues, two kinds of event.

    following = asyncio.create_task(run(f"follow --count 1 --timeout 120 --session {session} {asking(output, scene)}"))
    await until(is_bound, "the follower")
    async with heimdall.HeimdallClient(shared_station.amqp_url) as client:
        await client.publish(loaded().capture, session_id=session)
    check_output(output, await following, scene)


async def test_warning_is_shown_when_several_sources_share_one_session(run, scene):
    """Using `--session` with several sources causes a warning, because subscribers would join them into one track."""
    header, *rows = Path("stamps.csv").read_text().splitlines()
    Path("two.csv").write_text("\n".join([header, *rows, *(row.replace("van", "bus") for row in rows)]))
    for options, is_said in (("--session hall", True), ("", False), ("--session hall --local", False)):
        ran = await run(f"locate --json {options} {STAMPS} two.csv")
        assert {json.loads(line)["source"] for line in ran.stdout.splitlines()} == {"van", "bus"}
        assert ("--session gives all these sources the same label" in ran.stderr) == is_said


def loaded():
    """Load the scene's files in the same way as the quickstart example."""
    return heimdall.load_together(FILES, heimdall.ReadOptions(receivers=heimdall.read_receivers(TABLE)))


def capture():
    """Build the scene's `Capture` from an array and the path of the receiver table."""
    samples = np.array([np.fromfile(name.replace("meta", "data"), "<c8") for name in FILES])
    return heimdall.Capture(
        samples=samples, sample_rate=wandering.RATE, center_frequency=433e6, capture_time=NOON, receivers=TABLE
    )


GIVEN = {
    "Loaded": loaded,
    "Capture": capture,
    "window": lambda: next(heimdall.cut(capture(), window_s=0.2)),
    "corrected by hand": lambda: heimdall.Calibration.read(TABLE).correct(capture()),
    "Transmission": lambda: heimdall.read_arrivals("stamps.csv", TABLE)[0],
    "Arrivals": lambda: heimdall.read_arrivals("stamps.csv", TABLE)[0].job,
}


def check_result(result, scene):
    """Check the position and warnings of a result, including its table row, GeoJSON and HTML report."""
    row = result.row()
    if scene.in_metres:
        assert math.dist((row["x_m"], row["y_m"]), scene.truth) < WITHIN_M
    else:
        assert math.dist((row["latitude"], row["longitude"]), scene.truth) * 111e3 < WITHIN_M
    assert row["time"].startswith(NOON[:19])
    assert [warning.code for warning in result.warnings] == ["inconsistent", "receiver_left_out"]
    assert wandering.DOUBT in result.__geo_interface__["properties"]["warnings"]
    result.write_map("page.html", marks={"Van": scene.truth})
    check_output("--map", SimpleNamespace(exit_code=0, output=""), scene)


@pytest.mark.usefixtures("run")
@pytest.mark.parametrize("given", GIVEN)
async def test_python_api_accepts_every_input_type(scene, given, shared_station):
    """The local functions and the client give the expected fix for each type of input object."""
    job, locator = GIVEN[given](), heimdall.Locator()
    results = [heimdall.locate(job), locator.request(job), *locator.locate_many([job])]
    async with heimdall.HeimdallClient(shared_station.amqp_url) as client:
        results += [await client.locate(job, timeout=120), *await client.locate_many([job], timeout=120)]
    for result in results:
        check_result(result, scene)
        assert result.row()["source"] == ("van" if given in {"Transmission", "Arrivals"} else None)
    if given not in {"Transmission", "Arrivals"}:
        check_result(*heimdall.locate_all(job), scene)


@pytest.mark.usefixtures("run")
@pytest.mark.slow
async def test_files_give_the_same_fix_in_python_and_at_the_gateway(scene, shared_station):
    """The gateway locates uploaded files, and rejects file-only parameters on a JSON request."""
    check_result(heimdall.locate(FILES, receivers=TABLE), scene)
    check_result(*heimdall.locate_all(FILES, receivers=TABLE), scene)
    files = [("file", (path.name, path.read_bytes())) for path in Path("iq").glob("*.sigmf-*")]
    with running_gateway(shared_station) as gateway:
        async with gateway.client() as http:
            predict = partial(http.post, "/api/v1/inference/predict")
            answer = await predict(files=[*files, ("receivers", ("r.csv", Path(TABLE).read_bytes()))])
            refused = await predict(json={"iq_data": [[0, 1]]}, params={"time_sigma_ns": 50})
    assert answer.status_code == 200, answer.text
    check_result(heimdall.LocalizationResult.model_validate_json(answer.content), scene)
    assert (refused.status_code, "time_sigma_ns" in refused.text) == (400, True)


@pytest.fixture
async def truths(shared_station):
    """Yield a function that returns the ground truth of each job published since its last call.

    Each entry is [latitude, longitude], "null" for a null header, or None if the header is absent.
    """
    async with await aio_pika.connect(shared_station.amqp_url) as connection:
        copies = await (await connection.channel()).declare_queue(exclusive=True)
        await copies.bind("heimdall.iq", "localize")

        async def stated():
            found = []
            while message := await copies.get(no_ack=True, fail=False):
                text = message.headers.get("truth")
                if not message.message_id.endswith(".trial"):  # A part of a window that is published afterwards.
                    found.append(text if text in {None, "null"} else json.loads(text)["coordinates"][::-1])
            return found

        yield stated


def check_truths(stated, scene):
    """Assert that every job carries the true position in degrees, with local frames anchored at 0° N 0° E."""
    frame = frame_of(heimdall.read_receivers(TABLE))
    assert stated
    assert stated == [pytest.approx(frame.degrees(*scene.truth) if frame else scene.truth)] * len(stated)


@pytest.mark.parametrize("way", [*(way for way in LOCATE if way != "uplinks"), *PUBLISH])
async def test_ground_truth_is_sent_with_every_input_type(run, scene, way, truths):
    """`--truth` is attached to every job, but cannot be combined with `--all`."""
    line = f"publish {PUBLISH[way]}" if way in PUBLISH else f"locate --timeout=120 {LOCATE[way]}"
    ran = await run(f"{line} --truth {scene.mark.removeprefix('Van=')}")
    if way.endswith("all"):
        assert (ran.exit_code, "--truth cannot be used with --all" in ran.stderr, await truths()) == (2, True, [])
    else:
        check_truths(await truths(), scene)


@pytest.mark.parametrize("line", [f"locate {RECORDINGS}", f"locate {STAMPS} stamps.csv", f"publish {RECORDINGS}"])
@pytest.mark.parametrize("truth", ["Torino", "45.1", "99999999,99999999", "45,1,7,6", "nan,7"])
async def test_invalid_ground_truth_is_reported_once(run, line, truth, truths):
    """An invalid `--truth` gives a single error, and no job is published."""
    ran = await run(f"{line} --truth {truth}")
    assert (ran.exit_code, ran.stderr.count("--truth"), await truths()) == (2, 1, []), ran.output


@pytest.mark.usefixtures("run")
async def test_python_client_sends_ground_truth(scene, shared_station, truths):
    """The `truth` option is sent with the job and does not change the result."""
    async with heimdall.HeimdallClient(shared_station.amqp_url) as client:
        for job in (make() for make in GIVEN.values()):
            plain = await client.locate(job, timeout=120, cache_enabled=False)
            assert await truths() == [None]
            told = await client.locate(job, timeout=120, cache_enabled=False, truth=scene.truth)
            await client.locate_many([job], timeout=120, truth=np.array(scene.truth))
            await client.publish_many([job], truth=scene.truth)
            check_truths(await truths(), scene)
            assert (told.position, told.input_digest) == (plain.position, plain.input_digest)
    with pytest.raises(heimdall.CaptureError, match="is the position of a single transmitter"):
        heimdall.locate_all(loaded(), truth=scene.truth)


@pytest.mark.usefixtures("run")
@pytest.mark.slow
async def test_gateway_forwards_ground_truth_from_authenticated_callers(
    scene, shared_station, broker, truths, tmp_path
):
    """The `truth` query parameter is validated and forwarded if the caller has a token."""
    files = [("file", (path.name, path.read_bytes())) for path in Path("iq").glob("*.sigmf-*")]
    files.append(("receivers", ("r.csv", Path(TABLE).read_bytes())))
    with running_gateway(shared_station, "--tokens", str(write_tokens(broker, shared_station, tmp_path))) as gateway:
        async with gateway.client(ALICE) as http:
            await http.post("/predict", files=files, params={"truth": scene.mark.removeprefix("Van=")})
            check_truths(await truths(), scene)
            await http.post("/predict", json={"iq_data": [[0, 1]]}, params={"truth": "-33.9,151.2"})
            refused = await http.post("/predict", json={"iq_data": [[0, 1]]}, params={"truth": "151.2,-33.9"})
    assert await truths() == [[-33.9, 151.2]]
    assert (refused.status_code, "query/truth" in refused.text) == (400, True)


async def test_anonymous_gateway_caller_cannot_supply_ground_truth(shared_station, truths):
    """Anonymous callers share the gateway's broker user, so `truth` is rejected and annotations are ignored."""
    parts = {"metadata": json.dumps(metadata()).encode(), "dataset": tone()}
    with running_gateway(shared_station) as gateway:
        async with gateway.client() as http:
            refused = await http.post("/predict", files=parts, params={"truth": "45,7"})
            await http.post("/predict", files=parts)
    assert (refused.status_code, "query/truth" in refused.text, await truths()) == (403, True, ["null"])


def elsewhere(scene):
    """Return a 500 m search circle centred 2 km from the true position, in the receivers' coordinates."""
    place_m = np.add(wandering.TRUTH_M, (2000, 0))
    return *map(float, place_m if scene.in_metres else wandering.degrees(place_m)), 500


def check_circle(fix):
    """Assert that the fix has a warning that it lies about 1,500 m outside the search circle."""
    (detail,) = (warning["detail"] for warning in fix["warnings"] if warning["code"] == "outside_within")
    assert float(re.search(r"lies ([\d,.]+) m", detail)[1].replace(",", "")) == pytest.approx(1500, abs=40)


@pytest.mark.parametrize("where", ["--local", "--timeout=120"])
@pytest.mark.parametrize("way", [way for way in LOCATE if way != "uplinks"])
@pytest.mark.slow
async def test_locate_applies_the_search_area_to_every_input_type(run, scene, way, where):
    """`--within` takes effect even if the same input was located earlier without that option and is cached."""
    await run(f"locate {where} --json {LOCATE[way]}")
    ran = await run(f"locate {where} --json --within {','.join(map(str, elsewhere(scene)))} {LOCATE[way]}")
    check_circle(next(outcome for outcome in map(json.loads, ran.stdout.splitlines()) if "position" in outcome))


@pytest.mark.parametrize("way", PUBLISH)
async def test_publish_applies_the_search_area_to_every_input_type(run, scene, way):
    """The stored result of a published job reflects its `--within` circle."""
    ran = await run(f"publish --json --within {','.join(map(str, elsewhere(scene)))} {PUBLISH[way]}")
    job_id = json.loads(ran.stdout.splitlines()[0])["job_id"]
    check_circle(json.loads((await run(f"result --wait 120 --json {job_id}")).stdout))


@pytest.mark.usefixtures("run")
@pytest.mark.slow
async def test_search_area_applies_in_python_and_at_the_gateway(scene, shared_station):
    """The search area (`within`) takes effect both in the Python API and at the gateway.

    It is part of a job's input, so a result computed for a different area is never reused.
    """
    within = elsewhere(scene)
    async with heimdall.HeimdallClient(shared_station.amqp_url) as client:
        for job in (make() for make in GIVEN.values()):
            plain = await client.locate(job, timeout=120)
            fixes = [heimdall.locate(job, within=within), await client.locate(job, timeout=120, within=within)]
            for fix in (*fixes, *await client.locate_many([job], timeout=120, within=within)):
                check_circle(fix.model_dump())
                assert fix.position != plain.position
        with pytest.raises(heimdall.LocalizationError) as caught:
            await client.locate(job, timeout=120, within=within, job_id=plain.job_id)
        assert caught.value.code == "job_id_conflict"
    files = [("file", (path.name, path.read_bytes())) for path in Path("iq").glob("*.sigmf-*")]
    files.append(("receivers", ("r.csv", Path(TABLE).read_bytes())))
    with running_gateway(shared_station) as gateway:
        async with gateway.client() as http:
            check_circle(
                (await http.post("/predict", files=files, params={"within": ",".join(map(str, within))})).json()
            )
            refused = await http.post("/predict", files=files, params={"within": "45,7"})
    assert (refused.status_code, "query/within" in refused.text) == (400, True)


@pytest.mark.parametrize("line", [f"locate --local {STAMPS} stamps.csv", f"publish {RECORDINGS}"])
async def test_invalid_search_area_is_reported_once(run, line):
    """An invalid `--within` gives a single error before anything is located."""
    ran = await run(f"{line} --within 7,5m")
    assert (ran.exit_code, ran.stdout, ran.stderr.count("--within")) == (2, "", 1)


def options_of(name):
    """Return a command's options, keyed by their primary name."""
    return {param.opts[0]: param for param in typer.main.get_command(app).load(name).params}


def test_compatibility_rules_name_only_existing_options():
    """The rules about incompatible command-line options name only options that exist.

    A rule with a misspelt option would never take effect.
    """
    for rule in RULES:
        known = {option for name in rule.commands.split() for option in options_of(name)}
        assert set(f"{rule.options} {rule.needs} {rule.not_with}".split()) <= known


@pytest.mark.parametrize("rule", RULES, ids=lambda rule: rule.options)
def test_option_without_effect_is_reported(rule, tmp_path, monkeypatch):
    """An inapplicable option is rejected before any file is read, or causes a warning if it is harmless."""
    monkeypatch.chdir(tmp_path)
    for name in rule.commands.split():
        options = options_of(name)
        needed = {"calibrate": ["--out", "x.csv"], "publish": ["missing"], "evaluate": ["missing"], "result": ["?"]}

        def typed(option, options=options):
            return (
                [option]
                if options[option].is_flag
                else [option, {"--bits": "2", "--priority": "normal"}.get(option, "1")]
            )

        for option in set(rule.options.split()) & options.keys():
            beside = [word for conflicting in rule.not_with.split()[:1] for word in typed(conflicting)]
            stopping = ["--json", "--csv"] if "--csv" in options else []
            ran = CliRunner().invoke(app, [name, *needed.get(name, []), *typed(option), *beside, *stopping])
            said = f"{option} has no effect" if rule.is_harmless else f"heimdall: {option} cannot be used"
            assert (ran.exit_code, said in ran.stderr) == (2, True), ran.output


def test_every_locate_option_supports_arrival_times_or_has_a_compatibility_rule():
    """Every `locate` option either works with `--arrivals` or has a compatibility rule in `RULES`.

    When you add an option, try it with `--arrivals`, and then list it in this test or in `RULES`.
    """
    in_table = {option for rule in RULES if "--arrivals" in rule.not_with for option in rule.options.split()}
    in_table |= {option for rule in RULES if rule.needs in {"--all", "--watch"} for option in rule.options.split()}
    outputs = {*OUTPUTS, "--mark", "--tracks", "--shared-error", "--stale"}
    effective = "--arrivals --tick-rate --counter-period --rx --receivers --time-sigma --freq --propagation --height"
    effective += " --height-sigma --amqp-url --local --model --confidence --session --truth --timeout --job-id --within"
    effective += " --routing-key --priority --stationary --context --contract --contract-from --tracking-uri"
    rest = options_of("locate").keys() - in_table - outputs - set(effective.split())
    assert rest == {"files", "--install-completion", "--show-completion"}
