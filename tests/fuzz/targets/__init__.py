"""All fuzz targets."""

from typing import Final

from tests.fuzz.target import Target
from tests.fuzz.targets import amqp, commands, contracts, files, iq, kiwi, letters, recordings, stamps

TARGETS: Final[dict[str, Target]] = {
    target.name: target
    for target in (
        iq.TARGET,
        recordings.SIGMF,
        recordings.JSON,
        amqp.TARGET,
        letters.TARGET,
        commands.TARGET,
        contracts.TARGET,
        files.TARGET,
        stamps.TARGET,
        kiwi.TARGET,
    )
}
