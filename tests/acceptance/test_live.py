"""End-to-end test of live operation, from recording KiwiSDR receivers to fixes in `heimdall follow`."""

import json

import pytest
from geographiclib.geodesic import Geodesic
from typer.testing import CliRunner

from heimdall.inference.builtin.export import write_solver
from heimdall_apps.cli.main import app
from tests.acceptance.test_publish_follow import heimdall
from tests.support import kiwis
from tests.support.real_data import real_data
from tests.support.station import PATIENCE_S

ROUNDS = 2


@pytest.mark.slow
@pytest.mark.parametrize("signal", ["generated", "real"])
def test_each_live_recording_produces_a_fix_in_the_follow_command(own_station, tmp_path, signal):
    """Each recording from simulated KiwiSDRs is published to a worker and gives a fix near DCF77."""
    network = kiwis.network(29) if signal == "generated" else kiwis.replaying(real_data("iq/kiwi-dcf77-2020-wav"))
    own_station.registry.register(write_solver(tmp_path / "solver.onnx"), alias="production")
    own_station.worker()
    url, folder = own_station.amqp_url, tmp_path / "dcf77"
    folder.mkdir()
    following = ("follow", "--session", "dcf77", "--json", "--count", ROUNDS, "--timeout", 2 * PATIENCE_S)
    with (
        kiwis.serving(network) as named,
        heimdall(tmp_path, url, *following) as follow,
        heimdall(tmp_path, url, "publish", "--watch", "--together", "--session", "dcf77", folder) as publish,
    ):
        follow.wait_ready(lambda: "press Ctrl-C to stop" in follow.log.read_text(), PATIENCE_S, "following")
        options = ["--freq", "77.5k", "--duration", "14", "--repeat", str(ROUNDS), "--out", str(folder)]
        recorded = CliRunner().invoke(app, ["record", *named, *options])
        assert recorded.exit_code == 0, recorded.output
        assert follow.wait(2 * PATIENCE_S) == 0, follow.log_tail() + publish.log_tail()
    fixes = [json.loads(line)["data"] for line in follow.log.read_text().splitlines() if line.startswith("{")]
    assert len({fix["capture_time"] for fix in fixes}) == ROUNDS
    for fix in fixes:
        assert Geodesic.WGS84.Inverse(*fix["position"].values(), *kiwis.DCF77)["s12"] < 4000
