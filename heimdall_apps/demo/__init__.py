"""`heimdall demo`: locate simulated transmitters, and compare the fixes with their true positions."""

from pathlib import Path
from typing import Final

from heimdall.errors import HeimdallError

TORINO_MODEL: Final = Path(__file__).with_name("torino-timing.onnx")
"""Path of the demo model, which locates by times of arrival at the sixteen receivers of the network `torino`."""


class NoServers(HeimdallError):
    """RabbitMQ or Redis is not available on this machine."""
