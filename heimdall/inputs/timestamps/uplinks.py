"""Read JSON lines: LoRaWAN uplinks from ChirpStack 4 or The Things Stack, or Heimdall `Arrivals` jobs.

The fields are those of `UplinkRxInfo` in ChirpStack's gw.proto, and of `RxMetadata` in The Things Stack's
metadata.proto. Both omit what is zero or empty.
"""

import logging
import re
from collections import Counter, deque
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

import orjson
from pydantic import ValidationError

from heimdall.errors import CaptureError, option
from heimdall.errors.message import Message
from heimdall.inputs.job.transmission import Transmission
from heimdall.inputs.receivers.assumptions import Assumptions, overridden_m
from heimdall.inputs.timestamps.dates import unless_placeholder
from heimdall.inputs.timestamps.network import Network
from heimdall.inputs.timestamps.receptions import MOST_ROWS, Reception, job_of
from heimdall.inputs.timestamps.rows import Given
from heimdall.numerics.geo.sites import FEWEST_RECEIVERS
from heimdall.wire.geo import Point
from heimdall.wire.job import Arrivals
from heimdall.wire.result import IgnoredReceiver
from heimdall.wire.text import printable
from heimdall.wire.time import NANOSECONDS, format_datetime_ns, parse_datetime_ns
from heimdall.wire.validation import explain

logger = logging.getLogger(__name__)

JSON_LINE: Final = re.compile(r"\s*(?:[^\s,;{]+/[^\s,;{]*\s+)?(?=\{)")
"""Matches the start of a JSON line up to its `{`, including the MQTT topic that `mosquitto_sub -v` prints."""
_DURATION: Final = re.compile(r"\d{1,19}(?:\.(\d{1,9}))?s", re.ASCII)
_LONGEST_NAME: Final = 64
_FORWARDER: Final = ("gateway_id", "gateway_eui", "net_id", "tenant_id")
_WRAPPERS: Final = ("result", "data")
"""Keys under which The Things Stack nests an uplink: `result` in its Storage Integration, `data` in events."""
_RECENT_EVENTS: Final = 64
"""Number of recent uplinks kept to detect duplicates. Several servers of The Things Stack may report each one."""
_OTHER_LINES: Final = "lines without an uplink"
_REPEATED: Final = "another event has reported them already"
_FEW_GATEWAYS: Final = "fewer than three gateways received them"
_RELAYED: Final = "a relay forwarded them, so their timestamps would locate the relay"
_OF_RELAY: Final = "only the retransmission of a mesh relay, whose timestamp would locate the relay"
_NO_STAMP: Final = "no fine timestamp, which needs GNSS and a packet forwarder that sends it"
_ENCRYPTED: Final = "an encrypted fine timestamp"
_COARSE: Final = "a timestamp in whole milliseconds, which is too coarse for locating"
_MILLISECOND_NS: Final = NANOSECONDS // 1000
_FAR_NS: Final = 100_000
"""The largest plausible difference between two gateways' timestamps. It equals 30 km, about LoRa's range."""
_GHOST_DB: Final = 30.0
"""Difference in level from which a gateway's second reception is a ghost, such as leakage into another channel.

Fading rarely separates two antennas by that much, and the stronger one then has the better timestamp anyway.
"""
_GHOST: Final = "it has a second, far weaker reception, which is not used"
_NO_PLACE: Final = "no location; state it in the network server, or in a receiver table"


class _Gateway(NamedTuple):
    """One antenna's reception: the gateway's names, its fine timestamp within the second, and its location."""

    names: list[str]
    fine_ns: int | None
    location: Any
    encrypted: bool = False
    is_relayed: bool = False
    rssi_dbm: float | None = None


class _Uplink(NamedTuple):
    device: str | None
    frame: Any
    time: Any
    gateways: list[_Gateway]
    is_relayed: bool = False


class JsonReader:
    """Reads lines of JSON, and counts the uplinks that cannot be located.

    Raises:
        CaptureError: what is given does not apply to JSON.
    """

    def __init__(self, where: str, given: Given) -> None:
        if given.tick_rate_hz is not None or given.counter_period is not None:
            raise CaptureError(
                Message(
                    f"{where}: ",
                    option.TICK_RATE,
                    " and ",
                    option.COUNTER_PERIOD,
                    " apply only to tables, but this is JSON: omit them",
                )
            )
        self._where, self._given = where, given
        self._network = Network(given.receivers, given.time_sigma_ns, where)
        if self._network.frame:
            raise CaptureError(
                Message(
                    f"{where}: uplinks have latitudes and longitudes, but ",
                    option.RECEIVERS,
                    " has local coordinates in metres: give a table with latitude and longitude",
                )
            )
        self._uplinks = 0
        self._recent: deque[_Uplink] = deque(maxlen=_RECENT_EVENTS)
        self._coarse: set[str] = set()

    def transmission(self, line: int, text: str) -> Transmission | None:
        """Parse one JSON line into a transmission. Return None for other events and for unusable uplinks."""
        name, where = f"line-{line}", f"{self._where}: line {line}"
        try:
            event = _object_in(text, where)
            if "receivers" in event:
                ignored: list[IgnoredReceiver] = []
                job = self._network.prepared(self._own_job(event, where), ignored)
                return Transmission(name, job, ignored=tuple(ignored), source=job.session_id)
            if (uplink := _chirpstack(event) or _things_stack(event)) is None:
                if self._given.report.add(_OTHER_LINES, where, wording=lambda count: f"{_OTHER_LINES}: {count:,}"):
                    logger.warning(
                        "%s: not an uplink of ChirpStack 4 or The Things Stack; such lines are skipped", where
                    )
                return None
            if "uplink_message" not in event and "rxInfo" not in event and self._is_repeated(uplink, where):
                return None
            if uplink.device:
                name = f"{uplink.device}-{uplink.frame if type(uplink.frame) is int else 0}"
            return self._of_uplink(name, uplink, where)
        except CaptureError as error:
            return Transmission(name, error)

    def _count_skipped(self, why: str, where: str) -> bool:
        """Count an uplink that is not located, and return whether it is the first with this cause."""

        def wording(count: int) -> str:
            return f"{count:,} of {self._uplinks:,} uplinks were not located: {why}"

        return self._given.report.add(f"uplinks ({why})", where, wording=wording)

    def _is_repeated(self, uplink: _Uplink, where: str) -> bool:
        """Return whether an uplink duplicates a recent one. Count it as skipped if so, and otherwise remember it."""
        if uplink not in self._recent:
            self._recent.append(uplink)
            return False
        self._uplinks += 1
        self._count_skipped(_REPEATED, where)
        return True

    def _own_job(self, event: dict[str, Any], where: str) -> Arrivals:
        try:
            job = Arrivals.model_validate(event)
        except ValidationError as error:
            raise CaptureError(f"{where}: {explain(error)}") from None
        receivers = [arrival.with_time_sigma(self._given.time_sigma_ns) for arrival in job.receivers]
        stated = {
            name: getattr(job, name) or getattr(self._given, name) for name in ("transmitter", "center_frequency")
        }
        return job.model_copy(update={"receivers": receivers, **stated})

    def _of_uplink(self, name: str, uplink: _Uplink, where: str) -> Transmission | None:
        self._uplinks += 1
        if len(uplink.gateways) > MOST_ROWS:
            raise CaptureError(f"{where}: more than {MOST_ROWS} receptions")
        ghosts = _ghosts(uplink.gateways)
        receptions, lacking = self._receptions([gateway for gateway in uplink.gateways if gateway not in ghosts])
        if uplink.is_relayed or len({reception["id"] for reception in receptions}) < FEWEST_RECEIVERS:
            self._skip(uplink, list(lacking.values()), where)
            return None
        time_ns = unless_placeholder(_instant_ns(uplink.time))
        # Only the fraction of the second can be trusted. The first stamp takes its second from the server's clock.
        origin_ns = _nearest(receptions[0]["arrival_ns"], time_ns or 0)
        for reception in receptions:
            reception["arrival_ns"] = _nearest(reception["arrival_ns"], origin_ns)
        ignored = [IgnoredReceiver(id=gateway, reason=f"it has {what}") for gateway, what in lacking.items()]
        ignored += [IgnoredReceiver(id=self._name_of(ghost), reason=_GHOST) for ghost in ghosts]
        fields = {
            "transmitter": self._given.transmitter,
            "capture_time": None if time_ns is None else format_datetime_ns(time_ns),
            "session_id": uplink.device,
            "center_frequency": self._given.center_frequency,
        }
        job = self._network.prepared(job_of(receptions, ignored, where, fields), ignored)
        assumed = self._assumptions(uplink.gateways, job)
        return Transmission(name, job, ignored=tuple(ignored), source=uplink.device, assumed=assumed)

    def _assumptions(self, gateways: Sequence[_Gateway], job: Arrivals) -> Assumptions | None:
        """Return what was assumed about the gateways' locations, if anything."""
        moved_m = self._overrides_m(gateways, job) if self._given.receivers else {}
        return Assumptions(moved_m) or None

    def _overrides_m(self, gateways: Sequence[_Gateway], job: Arrivals) -> dict[str, float]:
        """Return how far the receivers' table has moved gateways from the locations that they report."""
        used = {arrival.id: arrival for arrival in job.receivers}
        return overridden_m(
            (used[listed["id"]], place)
            for gateway in gateways
            if (listed := self._listed(gateway)) and listed["id"] in used and (place := _place(gateway.location))
        )

    def _name_of(self, gateway: _Gateway) -> str:
        listed = self._listed(gateway)
        return str(listed["id"]) if listed else gateway.names[0]

    def _listed(self, gateway: _Gateway) -> Reception | None:
        return next(filter(None, map(self._network.find, gateway.names)), None)

    def _receptions(self, gateways: Sequence[_Gateway]) -> tuple[list[Reception], dict[str, str]]:
        """Return the usable receptions, and the reason why each other gateway is unusable.

        A position in the receiver table overrides the location that a gateway reports.
        """
        receptions, lacking = [], dict[str, str]()
        direct = [gateway for gateway in gateways if not gateway.is_relayed]
        self._find_coarse([(gateway.names[0], gateway.fine_ns) for gateway in direct if gateway.fine_ns is not None])
        for gateway in gateways:
            listed = self._listed(gateway)
            name = listed["id"] if listed else gateway.names[0]
            if gateway.is_relayed:
                lacking.setdefault(name, _OF_RELAY)
            elif gateway.fine_ns is None:
                lacking[name] = _ENCRYPTED if gateway.encrypted else _NO_STAMP
            elif gateway.names[0] in self._coarse and not gateway.fine_ns % _MILLISECOND_NS:
                lacking[name] = _COARSE
            elif listed:
                receptions.append(listed | {"arrival_ns": gateway.fine_ns})
            elif place := _place(gateway.location):
                # Network servers write 0 for an unknown altitude. Along the ground, the model allows for that itself.
                if self._given.transmitter and not place.altitude_m:
                    place = Point(coordinates=(place.longitude, place.latitude))
                sigma_ns = self._given.time_sigma_ns
                receptions.append(
                    {"id": name, "geolocation": place, "time_sigma_ns": sigma_ns, "arrival_ns": gateway.fine_ns}
                )
            else:
                lacking[name] = _NO_PLACE
        used = {reception["id"] for reception in receptions}
        return receptions, {name: what for name, what in lacking.items() if name not in used}

    def _find_coarse(self, stamps: Sequence[tuple[str, int]]) -> None:
        """Record the gateways whose timestamps seem to have only millisecond resolution.

        A precise timestamp can be a whole millisecond by chance. It is treated as coarse if another gateway's is also a
        whole millisecond, or if it is far from all the other timestamps.
        """
        for name, stamp_ns in stamps:
            if stamp_ns % _MILLISECOND_NS:
                continue
            others_ns = [_nearest(other_ns, stamp_ns) for other, other_ns in stamps if other != name]
            another_is_whole = any(other_ns % _MILLISECOND_NS == 0 for other_ns in others_ns)
            is_isolated = all(abs(other_ns - stamp_ns) > _FAR_NS for other_ns in others_ns)
            if another_is_whole or is_isolated:
                self._coarse.add(name)

    def _skip(self, uplink: _Uplink, lacking: Sequence[str], where: str) -> None:
        why = _FEW_GATEWAYS
        if uplink.is_relayed or (lacking and set(lacking) == {_OF_RELAY}):
            why = _RELAYED
        elif lacking and len({gateway.names[0] for gateway in uplink.gateways}) >= FEWEST_RECEIVERS:
            why = f"too many of their gateways have {Counter(lacking).most_common(1)[0][0]}"
        if self._count_skipped(why, where):  # Said at once, because a live stream has no end.
            logger.warning("%s: skipping this uplink and similar ones, because %s", where, why)


def _object_in(text: str, where: str) -> dict[str, Any]:
    start = JSON_LINE.match(text)
    try:
        event = orjson.loads(text[start.end() if start else 0 :])
    except orjson.JSONDecodeError as error:
        raise CaptureError(f"{where}: not a JSON object on one line: {error.msg}") from None
    if not isinstance(event, dict):
        raise CaptureError(f"{where}: not a JSON object")
    return event


def _chirpstack(event: dict[str, Any]) -> _Uplink | None:
    receptions = event.get("rxInfo")
    if not isinstance(receptions, list) or "deviceInfo" not in event:
        return None
    gateways = []
    for reception in receptions:
        stamp = _DURATION.fullmatch(str(_member(reception, "fineTimeSinceGpsEpoch")))
        fine_ns = int((stamp[1] or "").ljust(9, "0")) if stamp else None
        names, location = _names(_member(reception, "gatewayId")), _member(reception, "location")
        # Gateway Mesh marks only the receptions that it has relayed. One uplink can have both kinds.
        by_mesh = bool(_member(reception, "metadata", "relay_id"))
        gateways.append(_Gateway(names, fine_ns, location, is_relayed=by_mesh, rssi_dbm=_rssi_dbm(reception)))
    device = _names(_member(event, "deviceInfo", "devEui"))
    named = [gateway for gateway in gateways if gateway.names]
    is_relayed = event.get("relayRxInfo") is not None
    return _Uplink(next(iter(device), None), event.get("fCnt"), event.get("time"), named, is_relayed)


def _things_stack(event: dict[str, Any]) -> _Uplink | None:
    for wrapper in _WRAPPERS:
        if "uplink_message" not in event and isinstance(event.get(wrapper), dict):
            event = event[wrapper]
    message = event.get("uplink_message")
    if not isinstance(message, dict):
        return None
    metadata = message.get("rx_metadata")
    receptions = metadata if isinstance(metadata, list) else []
    gateways = []
    for reception, roaming in zip(receptions, _roaming_names(receptions), strict=True):
        gateway_ids = (_member(reception, "gateway_ids", key) for key in ("gateway_id", "eui"))
        stamp = str(_member(reception, "fine_timestamp"))
        fine_ns = int(stamp) % NANOSECONDS if re.fullmatch(r"[0-9]{1,20}", stamp) else None
        encrypted = bool(_member(reception, "encrypted_fine_timestamp"))
        names, location = roaming or _names(*gateway_ids), _member(reception, "location")
        gateways.append(_Gateway(names, fine_ns, location, encrypted, rssi_dbm=_rssi_dbm(reception)))
    device = _names(*(_member(event, "end_device_ids", key) for key in ("dev_eui", "device_id")))
    time = message.get("received_at") or event.get("received_at")
    named = [gateway for gateway in gateways if gateway.names]
    is_relayed = any(_member(reception, "relay") for reception in receptions)
    return _Uplink(next(iter(device), None), message.get("f_cnt"), time, named, is_relayed)


def _roaming_names(receptions: Sequence[Any]) -> list[list[str]]:
    """Return, for each reception, the alternative names by which a roaming gateway can be identified.

    The Things Stack calls every roaming gateway `packetbroker`, so a unique name must be built from other fields. These
    are the gateway's id with its tenant, and its EUI. If both are withheld, the gateway's position serves as its name.
    A gateway of the home network needs no such name, and gets an empty list.
    """
    owners: dict[str, set[tuple[str, ...]]] = {}
    forwarders = []
    for reception in receptions:
        name, eui, net, tenant = (_names(_member(reception, "packet_broker", f"forwarder_{key}")) for key in _FORWARDER)
        forwarders.append((name, eui, tenant or net))
        for gateway_id in name or _names(_member(reception, "gateway_ids", "gateway_id")):
            owners.setdefault(gateway_id, set()).add((*eui, *net, *tenant))
    names = []
    for reception, (name, eui, owner) in zip(receptions, forwarders, strict=True):
        if name and len(owners[name[0]]) > 1:
            names.append(eui + _names("@".join(name + owner)))
        elif name or eui or _member(reception, "packet_broker") is None:
            names.append(name + eui)
        else:
            place = _place(_member(reception, "location"))
            names.append([f"packetbroker@{place.latitude:.5f},{place.longitude:.5f}" if place else "packetbroker"])
    return names


def _rssi_dbm(reception: Any) -> float | None:
    levels = (_member(reception, key) for key in ("rssi", "channel_rssi"))
    return next((level for level in levels if type(level) in {int, float} and level), None)


def _ghosts(gateways: Sequence[_Gateway]) -> list[_Gateway]:
    """Return the receptions that are far weaker than another usable one of the same gateway."""
    usable = (gateway for gateway in gateways if gateway.fine_ns is not None and not gateway.is_relayed)
    direct = [(gateway, gateway.rssi_dbm) for gateway in usable if gateway.rssi_dbm]
    strongest_dbm: dict[str, float] = {}
    for gateway, rssi_dbm in direct:
        strongest_dbm[gateway.names[0]] = max(rssi_dbm, strongest_dbm.get(gateway.names[0], rssi_dbm))
    return [gateway for gateway, rssi_dbm in direct if rssi_dbm < strongest_dbm[gateway.names[0]] - _GHOST_DB]


def _member(value: Any, *keys: str) -> Any:
    for key in keys:
        value = value.get(key) if isinstance(value, dict) else None
    return value


def _names(*values: Any) -> list[str]:
    return [printable(value[:_LONGEST_NAME])[:_LONGEST_NAME] for value in values if isinstance(value, str) and value]


def _place(location: Any) -> Point | None:
    """Parse a gateway's location. Return None if it is invalid, empty or 0° N 0° E, which means "unknown"."""
    coordinates = [_member(location, key) or 0.0 for key in ("longitude", "latitude", "altitude")]
    try:
        return Point.model_validate({"coordinates": coordinates}) if any(coordinates[:2]) else None
    except ValidationError:
        return None


def _instant_ns(time: Any) -> int | None:
    try:
        return parse_datetime_ns(time[:_LONGEST_NAME]) if isinstance(time, str) else None
    except ValueError:
        return None


def _nearest(fraction_ns: int, near_ns: int) -> int:
    """Return the time nearest to `near_ns` whose fraction of a second is `fraction_ns`."""
    return near_ns + (fraction_ns - near_ns + NANOSECONDS // 2) % NANOSECONDS - NANOSECONDS // 2
