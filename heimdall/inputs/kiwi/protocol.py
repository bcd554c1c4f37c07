"""The protocol of a KiwiSDR, without I/O. Nothing that a receiver sends is trusted.

A client reads the page `/status`, opens a WebSocket, and sends commands as text. The receiver's frames begin with three
letters. `MSG` is followed by percent-encoded `name=value` pairs, and `SND` by a block of samples:

| byte | 3     | 4        | 8     | 10                | 12                     | 16          | 20                  |
|------|-------|----------|-------|-------------------|------------------------|-------------|---------------------|
|      | flags | sequence | level | age of a GNSS fix | second of the GPS week | nanoseconds | I and Q, big-endian |

Source: rx_server.cpp, rx_server_ajax.cpp and rx_sound.cpp in https://github.com/jks-prv/KiwiSDR/tree/master/rx
"""

import math
import re
import struct
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final, Self
from urllib.parse import quote, unquote

import numpy as np
import orjson

from heimdall.errors import HeimdallError
from heimdall.wire.time import NANOSECONDS

WEEK_NS: Final = 604_800 * NANOSECONDS
SAMPLE_BYTES: Final = 4
KEEPALIVE: Final = "SET keepalive"
REFERRAL: Final = "it redirects to another receiver, which you did not list"
_HEADER: Final = struct.Struct("<3sB6xBxII")
_STAMP: Final = slice(10, _HEADER.size)
_OVERLOAD: Final = 0x02
_IQ: Final = 0x08
_LITTLE_ENDIAN: Final = 0x80
_NO_FIX_S: Final = 252
"""Age of a KiwiSDR's last GNSS fix from which its timestamps are treated as invalid.

The age that a KiwiSDR reports stops increasing at this value. The special value 255 means that it has no fix.
"""
_BLOCK_SAMPLES: Final = range(64, 4097)
"""Accepted numbers of samples per block: from an eighth to eight times the usual 512."""
_RATES_HZ: Final = (10_000, 50_000)
"""Range of sample rates accepted from a receiver. Real KiwiSDRs use 12 or 20.25 kS/s.

A lower rate could not hold the requested passband. The upper limit bounds the size of the files.
"""
_PASSBAND_HZ: Final = 5000
"""Half-width of the requested passband. All receivers use the same, so that their filter delays are equal."""
_GAIN: Final = "SET agc=1 hang=0 thresh=-100 slope=6 decay=1000 manGain=50"
_POSITION: Final = re.compile(r"\(?\s*([+-]?\d{1,2}(?:\.\d+)?)\s*,\s*([+-]?\d{1,3}(?:\.\d+)?)\s*\)?", re.ASCII)
_NOT_SET: Final = ((0.0, 0.0), (-37.63112, 176.17221), (-69.0, 90.0))
"""Placeholder positions of unconfigured receivers: zero, the factory default, and the status page's fallback."""
_FROM_GPS: Final = ("GPS_update_web_hires", "GPS_update_web_lores")
"""Receiver settings that make the status page show the GPS position, with six or two decimals respectively."""
_COARSE_DEG: Final = 0.01
_BUSY: Final = "all its channels are in use"
_DOWN: Final = "it is out of service"
_REFUSALS: Final = {
    "too_busy": f"{_BUSY}, or its owner's limit on channels for programs is reached",
    "down": _DOWN,
    "redirect": REFERRAL,
    "ip_limit": "your IP address has used up its daily time limit",
    "inactivity_timeout": "its time limit for a connection is reached",
    "kiwi_kick": "its owner has ended the connection",
    "exclusive_use": "it is reserved for another user",
    "monitor": _BUSY,
    "wb_only": "it serves only wideband clients",
}
_BAD_LOGINS: Final = {
    "1": "it needs another password, or its open channels are in use",
    "5": "it allows only one connection from your IP address",
}

Position = tuple[float, float]
"""Latitude and longitude in degrees."""


class ReceiverLost(HeimdallError):
    """A receiver is unavailable, or has failed during the recording. The message gives the reason."""


@dataclass(frozen=True, slots=True)
class Status:
    """Information from a receiver's status page. Older receivers omit some fields.

    Attributes:
        name: the TDOA name that the owner has configured, which may be any text.
        offset_khz: the frequency offset of an external converter.
    """

    name: str = ""
    position: Position | None = None
    offset_khz: float = 0.0

    @classmethod
    def of(cls, page: bytes, *, with_password: bool = False) -> Self:
        """Parse a receiver's status page.

        Raises:
            ReceiverLost: the page shows that the receiver is unavailable or must not be used.
        """
        stated = dict(line.strip().partition("=")[::2] for line in page.decode(errors="replace").split("\n"))
        numbers = {name: _number(value) for name, value in stated.items()}
        # Channels of background tasks give way to a user, and those behind a password are not counted.
        in_use = numbers.get("users", math.nan) - numbers.get("preempt", 0)
        obstacles = {
            _DOWN: stated.get("offline") == "yes",
            "its owner does not allow programs to connect": numbers.get("ext_api") == 0,
            "its owner does not allow TDOA": numbers.get("tdoa_ch", 1) <= 0,
            "it needs a password": stated.get("auth") == "password" and not with_password,
            _BUSY: in_use >= numbers.get("users_max", math.nan) and not with_password,
            "it has had no GNSS fix for a minute": numbers.get("fixes_min") == 0,
        }
        if reason := next((reason for reason, applies in obstacles.items() if applies), None):
            raise ReceiverLost(reason)
        offset_khz = numbers.get("freq_offset", 0.0)
        return cls(stated.get("tdoa_id", ""), _position(stated.get("gps")), 0 if math.isnan(offset_khz) else offset_khz)


@dataclass(frozen=True, slots=True)
class Block:
    """A block of consecutive IQ samples from a KiwiSDR, with its GNSS timestamp.

    Attributes:
        stamp: the ten bytes of its GNSS time, as a WAV file holds them.
        week_ns: that time in the GPS week; None without a recent fix.
        samples: I and Q, 16 bits each, little-endian.
    """

    stamp: bytes
    week_ns: int | None
    samples: bytes
    overloaded: bool

    @property
    def constant(self) -> bool:
        """Whether all samples are equal, as on a frequency that the owner has masked."""
        return self.samples[SAMPLE_BYTES:] == self.samples[:-SAMPLE_BYTES]

    @classmethod
    def of(cls, frame: bytes) -> Self | None:
        """Parse an `SND` frame. Return None if it holds audio rather than IQ, as the first frames may.

        Raises:
            ReceiverLost: it is not valid.
        """
        if len(frame) > len("SND") and not frame[len("SND")] & _IQ:
            return None
        count, rest = divmod(len(frame) - _HEADER.size, SAMPLE_BYTES)
        if rest or count not in _BLOCK_SAMPLES:
            raise ReceiverLost(f"it sent an invalid block of {len(frame):,} bytes")
        _, flags, age_s, seconds, nanoseconds = _HEADER.unpack_from(frame)
        week_ns = seconds * NANOSECONDS + nanoseconds
        samples = np.frombuffer(frame, "<i2" if flags & _LITTLE_ENDIAN else ">i2", offset=_HEADER.size).astype("<i2")
        # A receiver that withholds its stamps sends zeros.
        known = age_s < _NO_FIX_S and week_ns > 0
        return cls(frame[_STAMP], week_ns % WEEK_NS if known else None, samples.tobytes(), bool(flags & _OVERLOAD))


class Dialogue:
    """The client's protocol state for one connection. It consumes frames, and queues commands in reply.

    Attributes:
        commands: the commands to send. The caller removes them from the list.
        rate_hz: nominal sample rate; 0 until the receiver has stated it.
        position: the receiver's measured or configured position, or None if it has neither.
    """

    def __init__(self, status: Status, frequency_hz: float, ident: str, password: str = "") -> None:
        self.commands = [f"SET auth t=kiwi p={quote(password, safe='')}"]
        self.rate_hz = 0.0
        self.position = self._shown = status.position
        self._frequency_hz, self._ident = frequency_hz, ident
        self._offset_khz, self._bandwidth_hz = status.offset_khz, math.inf

    def receive(self, frame: bytes) -> Block | None:
        """Process a frame from the receiver, and return its samples if it has any.

        Raises:
            ReceiverLost: the receiver refuses us, or breaks the protocol.
        """
        if frame.startswith(b"MSG "):
            self._message(dict(pair.partition("=")[::2] for pair in frame[4:].decode(errors="replace").split()))
        return Block.of(frame) if frame.startswith(b"SND") and self.rate_hz else None

    def _message(self, stated: Mapping[str, str]) -> None:
        if refusals := [reason for name, reason in _REFUSALS.items() if name in stated]:
            raise ReceiverLost(refusals[0])
        if stated.get("badp", "0") != "0":
            raise ReceiverLost(_BAD_LOGINS.get(stated["badp"], "it refuses the login"))
        if "load_cfg" in stated:
            self._settings(stated["load_cfg"])
        if "audio_rate" in stated:
            self.commands.append(f"SET AR OK in={_rate_hz(stated['audio_rate']):.0f} out=44100")
        before = bool(self.rate_hz), self._offset_khz, self._bandwidth_hz
        if "bandwidth" in stated:
            self._bandwidth_hz = _number(stated["bandwidth"])
        if "freq_offset" in stated:
            self._offset_khz = _number(stated["freq_offset"])
        if "sample_rate" in stated and not self.rate_hz:
            self.rate_hz = _rate_hz(stated["sample_rate"])
            self.commands += [f"SET ident_user={quote(self._ident, safe='')}", _GAIN]
        if self.rate_hz and before != (True, self._offset_khz, self._bandwidth_hz):
            self._tune()

    def _settings(self, encoded: str) -> None:
        """Update the receiver's position from its settings.

        A position entered by the owner overrides the status page's, which may be guessed from the IP address. A
        position that was measured by GPS is kept.
        """
        try:
            settings = orjson.loads(unquote(encoded))
        except orjson.JSONDecodeError:
            return
        if not isinstance(settings, dict) or "rx_gps" not in settings:
            return
        typed, shown = _position(settings["rx_gps"]), self._shown
        if shown is None or not any(settings.get(name) is True for name in _FROM_GPS):
            self.position = typed
        elif typed and not settings.get(_FROM_GPS[0]) and math.dist(typed, shown) < _COARSE_DEG:
            self.position = typed  # The measured position confirms it, and has fewer digits.

    def _tune(self) -> None:
        tuned_khz = self._frequency_hz / 1000 - self._offset_khz
        if not 0 <= tuned_khz * 1000 <= self._bandwidth_hz:
            raise ReceiverLost(f"it does not cover {self._frequency_hz / 1000:,g} kHz")
        self.commands.append(f"SET mod=iq low_cut={-_PASSBAND_HZ} high_cut={_PASSBAND_HZ} freq={tuned_khz:.3f}")


def _number(text: str) -> float:
    """Parse a finite number. Anything else gives NaN, so that comparisons with it are false."""
    try:
        number = float(text)
    except ValueError:
        return math.nan
    return number if math.isfinite(number) else math.nan


def _rate_hz(text: str) -> float:
    if not _RATES_HZ[0] <= (rate_hz := _number(text)) <= _RATES_HZ[1]:
        raise ReceiverLost(f"it states an invalid sample rate, {rate_hz:g}")
    return rate_hz


def _position(stated: object) -> Position | None:
    match = _POSITION.fullmatch(unquote(stated).strip()) if isinstance(stated, str) else None
    if match is None:
        return None
    latitude, longitude = position = float(match[1]), float(match[2])
    on_earth = abs(latitude) <= 90 and abs(longitude) <= 180  # noqa: PLR2004 - degrees
    return position if on_earth and position not in _NOT_SET else None
