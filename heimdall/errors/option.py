"""The options that the library's messages mention, each under the names that its callers know it by."""

from typing import Final, NamedTuple


class Option(NamedTuple):
    """An option, as a part of a `Message`.

    Attributes:
        flag: its name on the command line.
        parameter: its name in Python.
        query: its name in the gateway's URLs, or its place in the request's body. If it is empty, the gateway lacks
            the option, and the flag is shown.
    """

    flag: str
    parameter: str
    query: str = ""

    @property
    def bare_flag(self) -> str:
        """Its flag, without any value from `set_to`."""
        return self.flag.partition(" ")[0]

    def set_to(self, number: float, typed: str | None = None) -> Option:
        """Return the option with a value, such as `--rate 2.4M` and `ReadOptions(sample_rate=2400000)`.

        Args:
            typed: the value as the command takes it, if that has a prefix or a unit.
        """
        value = f"{number:.12g}"
        owner, dot, name = self.parameter.rpartition(".")
        parameter = f"{owner}({name}={value})" if dot else f"{name}={value}"
        return Option(f"{self.flag} {typed or value}", parameter, self.query and f"{self.query}={value}")


ALL: Final = Option("--all", "heimdall.locate_all")
ARRIVALS: Final = Option("--arrivals", "heimdall.read_arrivals", "a JSON body with the schema Arrivals (see /docs)")
BAND: Final = Option("--band", "ReadOptions.band_hz", "band_hz")
BITS: Final = Option("--bits", "ReadOptions.bits", "bits")
CAPTURE: Final = Option("--capture", "ReadOptions.capture", "capture")
CHANNELS: Final = Option("--channels", "ReadOptions.channels", "channels")
CLAIMS: Final = Option("heimdall publish --claims", "PublishOptions.store")
COUNTER_PERIOD: Final = Option("--counter-period", "counter_period")
DATATYPE: Final = Option("--datatype", "ReadOptions.datatype", "datatype")
DURATION: Final = Option("--duration", "Window.duration_s", "duration_s")
FREQUENCY: Final = Option("--freq", "ReadOptions.center_frequency", "center_frequency")
IN_ORDER: Final = Option("--in-order", "ReadOptions.in_order", "in_order")
MARK: Final = Option("--mark", "marks")
RATE: Final = Option("--rate", "ReadOptions.sample_rate", "sample_rate")
RECEIVERS: Final = Option("--receivers", "`receivers`", "`receivers`")
RX: Final = Option("--rx", "`receivers`", "rx")
SAMPLES: Final = Option("--samples", "Window.samples")
START: Final = Option("--start", "Window.start_s", "start_s")
TICK_RATE: Final = Option("--tick-rate", "tick_rate_hz")
TIME: Final = Option("--time", "ReadOptions.capture_time", "capture_time")
TIME_OF_CAPTURE: Final = Option("--time", "capture_time", "capture_time")
TIME_SIGMA: Final = Option("--time-sigma", "time_sigma_ns", "time_sigma_ns")
TRUTH: Final = Option("--truth", "truth", "truth")
VERIFY: Final = Option("--verify", "ReadOptions.verify")
WINDOWS: Final = Option("--window-ms", "heimdall.cut")
WITHIN: Final = Option("--within", "within", "within")
