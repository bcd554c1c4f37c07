"""Tests for `heimdall record`, using simulated KiwiSDRs."""

import asyncio
import json
import re
import shlex
import signal
import socket
import subprocess
import sys
import threading
from contextlib import suppress
from functools import partial
from urllib.parse import quote

import pytest
from geographiclib.geodesic import Geodesic
from typer.testing import CliRunner

from heimdall import read_receivers
from heimdall.inputs.kiwi.connection import Address, read_status
from heimdall.inputs.kiwi.protocol import Dialogue, ReceiverLost, Status
from heimdall_apps.cli.commands import record as command
from heimdall_apps.cli.main import app
from tests.support import kiwis
from tests.support.real_data import real_data
from tests.support.waiting import wait_until


def heimdall(*words):
    """Run a command."""
    return CliRunner().invoke(app, list(map(str, words)), env={"COLUMNS": "300"})


@pytest.fixture
def out(tmp_path):
    """Return the output folder, whose name contains a space."""
    return tmp_path / "my out"


@pytest.fixture
def record(out):
    """Return a function that records from simulated receivers.

    The function also asserts that every receiver was connected to at most once, and disconnected afterwards.
    """

    def run(network, *options):
        with kiwis.serving(network) as named:
            ran = heimdall("record", *named, "--freq", "77.5k", "--duration", 1, "--out", out, *options)
            wait_until(lambda: not any(kiwi.listeners for kiwi in network), "the channels are given back")
        assert all(len(kiwi.paths) <= 2 for kiwi in network)
        return ran

    return run


def errors_m(ran):
    """Run the `locate` commands that `record` printed, and return each fix's distance from DCF77 in metres."""
    located = [heimdall(*shlex.split(line)[1:], "--json") for line in ran.stdout.splitlines()]
    assert all(run.exit_code == 0 for run in located), located[0].output
    positions = [json.loads(run.stdout)["position"] for run in located]
    return [
        Geodesic.WGS84.Inverse(position["latitude"], position["longitude"], *kiwis.DCF77)["s12"]
        for position in positions
    ]


def recorded_names(out):
    """Return the sorted names of the receivers that have a recording in `out`."""
    return sorted(path.name.split("_")[2] for path in out.glob("*.wav"))


def test_printed_locate_commands_work_for_each_repeated_recording(record, out):
    """Each recording can be located, even when the timestamps wrap at the end of the GPS week."""
    network = kiwis.network(6, start_s=kiwis.WEEK_S - 3.5)
    ran = record(network, "--duration", 2, "--repeat", 2, "--ident", "DL0 ABC")
    assert (ran.exit_code, "!" in ran.stderr) == (0, False), ran.output
    assert errors_m(ran) == pytest.approx([0, 0], abs=500)
    listed = {rx.id: rx.geolocation.coordinates[::-1] for rx in read_receivers(out / "receivers.csv")}
    assert listed == {kiwi.name: kiwi.place for kiwi in network}
    assert len(list(out.iterdir())) == 7
    assert re.fullmatch(r"/status /\d+/SND", " ".join(network[0].paths))
    said = {"SET ident_user=DL0%20ABC", "SET mod=iq low_cut=-5000 high_cut=5000 freq=77.500"}
    assert said <= set(network[0].commands)


def test_replayed_real_data_is_recorded_unchanged(record, out):
    """The recorded blocks are identical to the replayed ones, and they locate DCF77."""
    network = kiwis.replaying(real_data("iq/kiwi-dcf77-2020-wav"))
    ran = record(network, "--duration", 28)
    assert (ran.exit_code, "!" in ran.stderr) == (0, False), ran.output
    blocks = kiwis.recorded(next(out.glob("*HB9ODP*")))
    assert blocks == network[0].blocks[network[0].blocks.index(blocks[0]) :][: len(blocks)]
    assert errors_m(ran)[0] < 4000


def restamped(stamp):
    """Return the blocks of `SPARE` with each timestamp replaced by `stamp(index)`."""
    return [(stamp(index), samples) for index, (_, samples) in enumerate(SPARE)]


SPARE = kiwis.generated(kiwis.PLACES["Metz"], 4)
STEP_S = kiwis.BLOCK / kiwis.RATE


@pytest.mark.parametrize(
    ("fault", "cause"),
    [
        ({"status": {"users": 4}}, "channels are in use"),
        ({"status": {"ext_api": 0}}, "does not allow programs"),
        ({"status": {"tdoa_ch": -1}}, "does not allow TDOA"),
        ({"status": {"fixes_min": 0}}, "no GNSS fix"),
        ({"greeting": ["too_busy=4"]}, "channels are in use"),
        ({"greeting": ["badp=1"]}, "another password"),
        ({"greeting": ["ip_limit=60,x"]}, "used up its daily time limit"),
        ({"greeting": ["badp=0", "freq_offset=116000"]}, "does not cover 77.5 kHz"),
        ({"rate_hz": 1e9}, "invalid sample rate"),
        ({"place": (0, 0)}, "states no position"),
        ({"blocks": SPARE[:20], "then": "close"}, "connection has ended"),
        ({"blocks": SPARE[:20], "then": b"SND\x08" + bytes(100_000)}, "block of 100,004 bytes"),
        ({"blocks": SPARE[:20], "then": b"MSG " + bytes(2 << 20)}, "connection has ended"),
        ({"blocks": SPARE[:20] + SPARE[19:20] * 50}, "time has jumped"),
        ({"blocks": restamped(lambda index: kiwis.stamp(370_000 + index * STEP_S, 255))}, "no valid GNSS time"),
        ({"blocks": restamped(lambda index: kiwis.stamp(373_600 + index * STEP_S))}, "by +3,600 s"),
        ({"blocks": [(stamp, b"\1\0" * 1024) for stamp, _ in SPARE]}, "sends silence"),
    ],
)
def test_failing_receiver_is_reported_and_recording_continues_without_it(record, out, fault, cause):
    """A failing receiver is excluded, and the reason is reported.

    If a receiver's status page already shows that it is unusable, no stream is opened.
    """
    failing = kiwis.Kiwi(**{"name": "Metz", "place": kiwis.PLACES["Metz"], "blocks": SPARE} | fault)
    ran = record([failing, *kiwis.network(2)])
    assert ran.exit_code == 0, ran.output
    assert re.search(rf"{failing.address}\)? is left out: .*{re.escape(cause)}", ran.stderr), ran.stderr
    assert recorded_names(out) == ["HB9ODP", "JO51xl", "pa0rdt"]
    assert "status" not in fault or failing.paths == ["/status"]


@pytest.mark.slow
def test_receiver_that_sends_no_data_is_dropped_after_a_timeout(record, monkeypatch):
    """While the recorder waits for a silent receiver, it sends keep-alives to the working ones."""
    monkeypatch.setattr(command, "Plan", partial(command.Plan, patience_s=3))
    network = kiwis.network(8, count=4)
    network[0].pause_s, network[3].blocks = STEP_S, []
    ran = record(network)
    assert (ran.exit_code, "is left out: it does not respond" in ran.stderr) == (0, True), ran.output
    assert "SET keepalive" in network[0].commands


def test_a_redirect_is_not_followed(record):
    """Neither an HTTP redirect nor a KiwiSDR `redirect` message is followed."""
    network, (other,) = kiwis.network(2, count=4), kiwis.network(2, count=1)
    with kiwis.serving([other]):
        network[3].moved_to = other.address
        network.append(kiwis.Kiwi("moved", (50, 8), SPARE, greeting=[f"redirect=http://{other.address}"]))
        ran = record(network)
    assert (ran.exit_code, ran.stderr.count("redirects to another receiver"), other.paths) == (0, 2, [])


def test_no_receiver_is_connected_if_fewer_than_three_are_available(record, out):
    """The recorder checks the status pages first, so that it does not occupy any channel needlessly."""
    network = kiwis.network(2)
    network[1].status = {"users": 4}
    ran = record(network)
    assert (ran.exit_code, "fewer than three" in ran.stderr) == (3, True)
    assert not any(kiwi.commands for kiwi in network)
    assert list(out.iterdir()) == []


def test_partial_recording_is_kept_if_one_of_three_receivers_disconnects(record):
    """The data recorded so far can be located, but exit code 3 signals that the run was incomplete."""
    network = kiwis.network(6)
    network[1].blocks, network[1].then, network[1].pause_s = network[1].blocks[:60], "close", 0.005
    ran = record(network, "--duration", 5, "--repeat", 3)
    assert ran.exit_code == 3
    assert errors_m(ran) == pytest.approx([0], abs=500)


def test_lost_samples_are_reported_and_the_recording_stays_usable(record):
    """Blocks dropped by a busy receiver are reported, and the files still give an accurate fix."""
    network = kiwis.network(6)
    del network[1].blocks[90:93]
    ran = record(network, "--duration", 5)
    assert (ran.exit_code, "has lost samples 1 time" in ran.stderr) == (0, True)
    assert errors_m(ran) == pytest.approx([0], abs=500)


@pytest.mark.parametrize("names", [["../../x\x1b[2J", "=cmd|a", "A" * 999], ["same", "SAME", "iq"], ["", "77500", "-"]])
def test_receiver_names_are_turned_into_safe_and_unique_file_names(record, out, names):
    """Names are sanitised because they are supplied by the remote receivers."""
    network = kiwis.network(2)
    for kiwi, name in zip(network, names, strict=True):
        kiwi.name = name
    ran = record(network)
    assert list(out.parent.iterdir()) == [out]
    assert all(re.fullmatch(r"[A-Za-z0-9][\w.-]{,80}", path.name) for path in out.iterdir())
    assert errors_m(ran) == pytest.approx([0], abs=500)


def test_positions_in_the_table_override_those_reported_by_receivers(record, out):
    """The user's table can correct or supply a position. A receiver with no status page is added by its address."""
    network = kiwis.network(2)
    out.mkdir()
    text = "name;lat;lon;antenna\nHB9ODP;46,499351;8,798828;loop\nJO51xl;51,466044;11,977189;whip\n"
    (out / "receivers.csv").write_text(text)
    network[0].place, network[1].place, network[2].status = (46.6, 8.798828), (0, 0), None
    ran = record(network)
    assert "reports a position that is 11.2 km from" in ran.stderr
    assert (out / "receivers.csv").read_text().startswith(text)
    assert errors_m(ran) == pytest.approx([0], abs=500)


@pytest.mark.parametrize(
    ("setting", "typed", "shown", "used"),
    [
        ("hires", (52.37, 4.9), (51.5005, 3.60069), "shown"),
        ("hires", (0, 0), (51.5005, 3.60069), "shown"),
        ("hires", (52.37, 4.9), None, "typed"),
        ("lores", (52.37, 4.9), (51.5, 3.6), "shown"),
        ("lores", (51.5005, 3.60069), (51.5, 3.6), "typed"),
        ("grid", (52.37, 4.9), (51.5, 3.6), "typed"),
    ],
)
def test_gnss_position_overrides_a_manually_configured_one(setting, typed, shown, used):
    """A GNSS position on the receiver's status page overrides the position that its owner configured.

    The configured position is used if the status page shows only a rounded copy of it, or if the status page's position
    is not known to come from GNSS.
    """
    dialogue = Dialogue(Status(position=shown), 77.5e3, "Heimdall")
    settings = json.dumps({"rx_gps": str(typed), f"GPS_update_web_{setting}": True})
    dialogue.receive(f"MSG load_cfg={quote(settings)}".encode())
    assert dialogue.position == {"typed": typed, "shown": shown}[used]


def test_password_from_a_variable_goes_to_its_own_receiver_only(monkeypatch):
    """The variable is named after the receiver, or its host. A password in the address comes first."""
    for name in ("MY_ROOF", "B_EXAMPLE", "C_EXAMPLE"):
        monkeypatch.setenv(f"HEIMDALL_KIWI_PASSWORD_{name}", f"of {name}@")
    addresses = command._addresses(["my-roof=a.example", "b.example:8074", ":given@c.example", "d.example"])
    assert [address.password for address in addresses] == ["of MY_ROOF@", "of B_EXAMPLE@", "given", ""]


def test_converter_offset_is_subtracted_and_the_password_is_escaped():
    """The recorder subtracts a receiver's frequency converter offset, and escapes the password that it sends.

    The offset applies even if the receiver reports it after the sample rate. Escaping prevents a password from
    injecting commands.
    """
    dialogue = Dialogue(Status(), 144.3e6, "Heimdall", "a b")
    for frame in (b"MSG sample_rate=12001.1", b"MSG freq_offset=116000.000"):
        dialogue.receive(frame)
    assert (dialogue.commands[0], dialogue.commands[-1][-14:]) == ("SET auth t=kiwi p=a%20b", "freq=28300.000")


def test_slowly_trickling_status_page_times_out():
    """The timeout applies to the whole response, even if single bytes keep arriving."""

    def drip():
        with suppress(OSError), server.accept()[0] as client:
            client.sendall(b"HTTP/1.0 200 OK\r\n\r\n")
            while not done.wait(0.05):
                client.sendall(b"x")

    done = threading.Event()
    with socket.create_server(("127.0.0.1", 0)) as server:
        threading.Thread(target=drip).start()
        try:
            with pytest.raises(ReceiverLost, match="does not respond"):
                asyncio.run(read_status(Address.parse(f"127.0.0.1:{server.getsockname()[1]}"), 0.5))
        finally:
            done.set()


@pytest.mark.slow
def test_ctrl_c_keeps_the_files_and_disconnects_from_the_receivers(out):
    """Interrupting the second recording keeps the files of the first and releases all receiver channels."""
    network = kiwis.network(4)
    with kiwis.serving(network) as named:
        line = [sys.executable, "-m", "heimdall_apps.cli", "record", *named, "--freq", "77.5k", "--out", out]
        with subprocess.Popen([*line, "--duration", "2", "--repeat", "9"], stdout=subprocess.PIPE) as process:
            process.stdout.readline()
            process.send_signal(signal.SIGINT)
            assert process.wait() == 130
        wait_until(lambda: not any(kiwi.listeners for kiwi in network), "the channels are given back")
    assert len(recorded_names(out)) in {3, 6}


@pytest.mark.parametrize(
    ("text", "parts"),
    [
        ("kiwi.example", ("kiwi.example:8073", "", "")),
        ("home=:p%40ss@[::1]:8074", ("[::1]:8074", "home", "p@ss")),
        ("http://Kiwi.example:8075/?f=77.5iq", ("kiwi.example:8075", "", "")),
        ("http://kiwi.example/", ("kiwi.example:80", "", "")),
    ],
)
def test_common_address_formats_are_parsed(text, parts):
    """An address without a scheme defaults to the KiwiSDR port, 8073."""
    address = Address.parse(text)
    assert (str(address), address.name, address.password) == parts


@pytest.mark.parametrize(
    ("options", "cause"),
    [
        ("--freq 77.5", "write the frequency like 77.5k"),
        ("--kiwi :secret@127.0.0.1:port", "--kiwi 127.0.0.1:port: it must be HOST:PORT"),
        ("--kiwi again={first}", "given twice"),
        ("--out {file}", "File exists"),
    ],
)
def test_invalid_input_is_rejected_before_any_receiver_is_contacted(out, options, cause):
    """An invalid option gives exit code 2 and an error that explains the cause."""
    network = kiwis.network(1)
    with kiwis.serving(network) as named:
        wrong = options.format(first=network[0].address, file=__file__).split()
        ran = heimdall("record", *named, "--freq", "77.5k", "--out", out, *wrong)
        assert "give --kiwi for each" in heimdall("record", *named[:4], "--freq", "77.5k", "--out", out).stderr
    assert (ran.exit_code, cause in ran.stderr) == (2, True), ran.output
    assert not any(kiwi.paths for kiwi in network)
