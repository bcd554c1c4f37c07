"""The POWDER campaign as traffic in its own order: people who carry a radio across a campus, on several days.

Powers, positions and times are real. The waveforms are synthesised at those powers.
"""

import json
from functools import cache
from itertools import groupby

import numpy as np

from examples.powder import iq
from examples.powder.campus import FINAL, load_campus
from examples.powder.model_file import sigmf_of
from heimdall.inference.model.loading import load_model
from heimdall.inference.model.session import SessionOptions
from tests.support.incoming_messages import Message
from tests.support.real_data import real_data
from tests.support.runs import located
from worker.feedback.receivers.readings import scene_of
from worker.rollout.plan import VersionRecord
from worker.rollout.versions import ModelVersion


@cache
def campaign():
    """Return the receivers and the measurements, or skip the test."""
    return load_campus(real_data("powder"))


def in_time_order():
    """Return the numbers of all measurements, oldest first."""
    times = campaign()[1].times
    return sorted(range(len(times)), key=times.__getitem__)


def days():
    """Return the numbers of each day's measurements, oldest first."""
    times = campaign()[1].times
    return [list(rows) for _, rows in groupby(in_time_order(), key=lambda row: times[row][:10])]


@cache
def _version():
    record = VersionRecord("heimdall", "1", "production", "sha256:0", "", None, 0)
    return ModelVersion(record, "sha256:0", load_model(FINAL, SessionOptions())[0], b"", 0)


@cache
def _received(row):
    campus, survey = campaign()
    present = np.flatnonzero(survey.present[row])
    samples = iq.receive(survey.power_db[row, present], campus.noise_db[present], np.random.default_rng(row))
    metadata = sigmf_of(campus, present.tolist(), "")
    metadata["global"]["core:datatype"] = "cf32_le"
    return present, samples.astype("<c8"), json.dumps(metadata)


def scenes(rows, weak=None, loss_db=0.0):
    """Locate measurements with the example model, and measure their receivers. The one numbered `weak` loses gain."""
    messages = []
    for present, samples, metadata in map(_received, rows):
        gains = np.where(present == weak, 10 ** (-loss_db / 20), 1.0).astype(np.float32)
        messages.append(Message(body=(samples.T * gains).tobytes(), headers={"sigmf": metadata}))
    jobs = [answer.located for answer in located(_version(), *messages) if answer.located]
    return [scene_of(job.spec.recording, 0, job.results[0]) for job in jobs]
