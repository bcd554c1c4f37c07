"""Tests for streaming arrivals from a pipe, either as table rows or as LoRaWAN uplinks."""

import gzip
import json
import tracemalloc
from dataclasses import replace
from itertools import count, islice

import pytest

from heimdall import CaptureError, receiver
from heimdall.inputs.job.omissions import InputReport
from heimdall.inputs.timestamps import saved
from heimdall.inputs.timestamps.lines import LONGEST_LINE, Piece
from heimdall.inputs.timestamps.rows import Given
from heimdall.inputs.timestamps.stream import ArrivalsStream, read_arrivals
from tests.support.stamps import GATEWAYS, HEADER, NOON_NS, chirpstack, lines, stamps, table, things_stack, uplinks

GIVEN = Given(receivers=GATEWAYS, time_sigma_ns=100)
UNLISTED = Given(receivers=(), time_sigma_ns=2700)
SILENCE = Piece(b"", 1.5)
servers = pytest.mark.parametrize("server", [chirpstack, things_stack])


def read(text, given=UNLISTED, size=1000):
    """Stream `text` in chunks of `size` bytes, and return the transmissions and notes."""
    data, given = text.encode(), replace(given, report=InputReport())
    stream = ArrivalsStream((Piece(data[start : start + size]) for start in range(0, len(data), size)), given)
    return [transmission for batch in stream.batches() for transmission in batch], given.report.summary()


def heard(transmission):
    """Return a transmission's timestamps, keyed by gateway id."""
    return {arrival.id: arrival.arrival_ns for arrival in transmission.job.receivers}


@pytest.mark.parametrize("size", [1, 7, 10_000])
def test_streamed_table_gives_the_same_transmissions_as_a_file(tmp_path, size):
    """The result does not depend on the chunk size, even if rows of different transmissions are interleaved."""
    header, *rows = table(uplinks(8, 100), lambda ns: round(ns, -3)).splitlines()
    text = "\r\n".join(["\ufeffMünchen", header, *sorted(rows, key=lambda row: row.split(",")[1])])
    (tmp_path / "table.csv").write_bytes(text.encode())
    assert read(text, GIVEN, size)[0] == read_arrivals(tmp_path / "table.csv", GATEWAYS, time_sigma_ns=100)


def test_transmission_is_emitted_once_its_rows_stop_arriving():
    """A transmission is emitted after a pause while the pipe is still open, but not in the middle of a line."""
    text = table([stamps()]).encode()
    cut = text.index(b"t0,g4")
    pieces = iter(
        [Piece(text[:cut]), Piece(b"", 0.5), Piece(text[cut:-9]), SILENCE, Piece(text[-9:]), SILENCE, "unread"]
    )
    (only,) = next(ArrivalsStream(pieces, GIVEN).batches())
    assert (heard(only), next(pieces)) == (stamps(), "unread")


def test_transmissions_are_emitted_even_if_the_input_never_pauses():
    """An endless table is emitted in batches, so that the buffer stays bounded."""
    rows = "".join(f"{{0}},{name},{stamp}\n" for name, stamp in stamps().items())

    def pieces():
        yield Piece(f"{HEADER}\n".encode())
        for first in count(0, 300):
            assert first < 20_000
            yield Piece("".join(map(rows.format, range(first, first + 300))).encode())

    found = list(
        islice((transmission for batch in ArrivalsStream(pieces(), GIVEN).batches() for transmission in batch), 600)
    )
    assert [(transmission.name, heard(transmission)) for transmission in found] == [
        (str(index), stamps()) for index in range(600)
    ]


def test_invalid_line_does_not_end_the_stream():
    """An overlong or malformed line gives its own error, and later lines are still read."""
    overlong = "x" * 3 * LONGEST_LINE
    found, _ = read(f"{HEADER}\n{overlong}\nu,g1,1,5\nv,g1,1\n", GIVEN, 1 << 16)
    assert "line 2 has more than 1,048,576 characters" in str(found[0].job)
    assert "line 3: the row has 4 cells for 3 columns" in str(found[1].job)
    assert heard(found[2]) == {"g1": 1}
    found, _ = read(f'{{"rxInfo": [\n{overlong}\n{lines(chirpstack(stamps()))}', size=1 << 16)
    assert [transmission.name for transmission in found] == ["line-1", "line-2", "0101010101010101-7"]
    assert "line 1: not a JSON object on one line" in str(found[0].job)


@pytest.mark.parametrize(
    ("data", "message"),
    [(b"\n", "no arrivals"), (b"a,b\n1,2\n", "header names the columns"), (gzip.compress(b"a"), "unpack it")],
)
def test_input_that_is_not_an_arrivals_stream_is_rejected(data, message):
    """Empty input, unknown columns and compressed data each give a specific error."""
    with pytest.raises(CaptureError, match=message):
        next(ArrivalsStream([Piece(data)], GIVEN).batches())


@servers
@pytest.mark.parametrize("start_ns", [NOON_NS + 1000, NOON_NS - 55_000])
def test_lorawan_uplink_timestamps_are_read_exactly(server, start_ns):
    """An uplink provides timestamps (even across a second boundary), gateway positions and the session id."""
    (only,), notes = read("application/1/device/2/event/up " + lines(server(stamps(start_ns))))
    assert heard(only) == stamps(start_ns)
    assert only.job.receivers[0].geolocation.coordinates == (5.0, 52.15, 0)
    assert (only.source, only.job.session_id, notes) == ("0101010101010101", "0101010101010101", [])
    assert only.job.capture_time.startswith("2026-01-01T12:00:00")


def test_unusable_chirpstack_receptions_are_ignored_and_reported():
    """ChirpStack receptions from a second antenna or from a gateway with no position are reported as ignored.

    A fine timestamp with fewer than nine decimals is still parsed correctly.
    """
    event = chirpstack(stamps() | {"g1": NOON_NS + 50_000})
    first, second, *_ = event["rxInfo"]
    event["rxInfo"].append(first | {"fineTimeSinceGpsEpoch": "0.000051s"})
    first["fineTimeSinceGpsEpoch"], second["location"] = "0.000050s", {}
    (only,), _ = read(lines(event))
    assert heard(only)["g1"] == NOON_NS + 50_000
    reasons = {rx.id: rx.reason for rx in only.ignored}
    assert reasons.keys() == {"g1", "g2"}
    assert "receiver 'g1' has more than one time of arrival; only one is used" in reasons["g1"]
    assert "no location" in reasons["g2"]


def test_roaming_gateways_are_identified_by_their_forwarder_id():
    """Gateways that are all named "packetbroker" are matched to the receiver table by their forwarder ids."""
    event = things_stack(stamps())
    for reception in event["uplink_message"]["rx_metadata"]:
        reception["packet_broker"] = {"forwarder_gateway_id": reception["gateway_ids"]["gateway_id"]}
        reception |= {"gateway_ids": {"gateway_id": "packetbroker"}, "fine_timestamp": int(reception["fine_timestamp"])}
    (only,), _ = read(lines(event), Given(receivers=[receiver("G1", latitude=1, longitude=2)]))
    assert [rx.id for rx in only.job.receivers] == ["G1", "g2", "g3", "g4", "g5"]
    assert only.job.receivers[0].geolocation.coordinates == (2, 1)


@pytest.mark.parametrize(
    ("stated", "first"),
    [
        ({}, "packetbroker@52.15000,5.00000"),
        ({"gateway_id": "roof"}, "roof@tenant-g1"),
        ({"gateway_id": "roof", "gateway_eui": "EUI-{}"}, "EUI-g1"),
    ],
)
def test_roaming_gateways_without_unique_ids_are_kept_distinct(stated, first):
    """Roaming gateways get distinct ids, while a second antenna still counts as the same gateway."""
    event = things_stack(stamps())
    receptions = event["uplink_message"]["rx_metadata"]
    for reception in receptions:
        name, reception["gateway_ids"] = reception["gateway_ids"]["gateway_id"], {"gateway_id": "packetbroker"}
        fields = stated | {"tenant_id": "tenant-{}"}
        reception["packet_broker"] = {f"forwarder_{key}": text.format(name) for key, text in fields.items()}
    receptions.append(receptions[0])
    (only,), _ = read(lines(event))
    assert list(heard(only).values()) == list(stamps().values())
    assert only.job.receivers[0].id == first


def test_relayed_uplinks_are_not_located():
    """A relayed uplink is skipped, because its timestamps would locate the relay rather than the device."""
    forwarded = things_stack({"g1": NOON_NS})
    forwarded["uplink_message"]["rx_metadata"][0]["relay"] = {"device_id": "relay"}
    found, (note,) = read(lines(chirpstack(stamps()) | {"relayRxInfo": {"devEui": "02"}}, forwarded))
    assert (found, note.split(",")[0]) == ([], "2 of 2 uplinks were not located: a relay forwarded them")


def test_uplinks_with_fewer_than_three_timestamps_are_counted_by_cause(caplog):
    """Skipped uplinks are counted by cause, and each cause is logged once when it first occurs."""
    plain = lines(things_stack(stamps()))
    few = lines(chirpstack(dict(islice(stamps().items(), 2))))
    text = plain.replace("fine_", "") * 2 + plain.replace("fine_", "encrypted_fine_") + few + plain + '{"margin": 7}\n'
    found, notes = read(text)
    assert len(found) == 1
    assert [note.split(",")[0] for note in notes] == [
        "2 of 5 uplinks were not located: too many of their gateways have no fine timestamp",
        "1 of 5 uplinks were not located: too many of their gateways have an encrypted fine timestamp",
        "1 of 5 uplinks were not located: fewer than three gateways received them",
        "lines without an uplink: 1",
    ]
    assert caplog.text.count("no fine timestamp") == 1


def test_options_apply_to_jobs_in_the_native_json_format():
    """The default time sigma applies only to receivers that do not specify their own."""
    arrivals = [
        gateway.model_dump(exclude_none=True) | {"arrival_ns": stamps()[gateway.id]} for gateway in GATEWAYS[:2]
    ]
    (only,), _ = read(json.dumps({"receivers": [arrivals[0] | {"time_sigma_ns": 5}, arrivals[1]], "session_id": "a"}))
    assert ([rx.time_sigma_ns for rx in only.job.receivers], only.source) == ([5, 2700], "a")
    assert heard(only)["g2"] == stamps()["g2"]


SAVED_FORMS = {
    "storage": lambda events: "\n".join(lines({"result": event}) for event in events),
    "event stream": lambda events: lines(*({"result": {"data": event}} for event in events)),
    "console": lambda events: json.dumps([{"name": "as.up.data.forward", "data": event} for event in events], indent=2),
    "indented objects": lambda events: "\r\n".join(json.dumps(event, indent=1) for event in events),
    "array": json.dumps,
}


@pytest.mark.parametrize("form", SAVED_FORMS)
def test_saved_uplinks_give_the_same_jobs_as_live_ones(tmp_path, form):
    """Uplinks are read from each of the JSON layouts that The Things Stack and other tools export."""
    events = list(map(things_stack, uplinks(3, 100)))
    (tmp_path / "saved.json").write_text(SAVED_FORMS[form](events))
    assert read_arrivals(tmp_path / "saved.json", time_sigma_ns=2700) == read(lines(*events))[0]


def test_an_uplink_in_several_events_is_located_once():
    """Duplicate events for one uplink are skipped and counted."""
    found, notes = read(lines(*({"name": name, "data": things_stack(stamps())} for name in ("ns.up", "as.up"))))
    assert (len(found), notes) == (1, ["1 of 2 uplinks were not located: another event has reported them already"])


def test_complete_uplinks_are_read_from_a_truncated_json_array(tmp_path):
    """Only the truncated last element of the array gives an error."""
    (tmp_path / "saved.json").write_text(json.dumps([chirpstack(stamps())] * 2)[:-50])
    whole, rest = read_arrivals(tmp_path / "saved.json")
    assert (heard(whole), "not a JSON object" in str(rest.job)) == (stamps(), True)


def test_json_array_is_parsed_incrementally(monkeypatch):
    """An array is parsed element by element, because parsing it at once would take twenty times its size."""
    monkeypatch.setattr(saved, "_PIECE", 1 << 14)
    text = json.dumps([chirpstack(stamps())] * 1000)
    tracemalloc.start()
    try:
        found = sum(piece.data.count(b"\n") for piece in saved.pieces_of_saved(text))
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert (found, peak < len(text)) == (1000, True)
