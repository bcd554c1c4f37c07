"""The recipe for replacing a RabbitMQ node in docs/scaling.md, on a cluster with the shipped configuration."""

import re
import shutil

import pytest

from tests.chaos import cluster
from tests.chaos.broker_side import JOBS
from tests.support.checkout import ROOT

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]


def test_queue_has_three_members_after_a_lost_node_is_replaced():
    """After a node loses its disk, the documented commands make an empty node a member of the job queue."""
    recipe = (ROOT / "docs/scaling.md").read_text(encoding="utf-8").split("### Replace a node")[1].split("\n#")[0]
    with cluster.shipped() as brokers:
        survivor, _, lost = brokers.members
        forget, grow = re.findall(r"`(rabbitmq(?:ctl|-queues) [^`]+)`", recipe.replace("rabbit@rabbitmq-3", lost.name))
        assert brokers.until_whole(JOBS)
        lost.kill()
        shutil.rmtree(lost._home / "data")

        survivor.execute(forget.split())
        assert not brokers.whole(JOBS)
        lost.start()
        survivor.execute(grow.split())
        assert brokers.until_whole(JOBS)
