"""Simulated jobs of the Torino network, with one receiver at fault or with transmitters that keep to a few places."""

import json
from dataclasses import replace

import numpy as np

from heimdall.simulation.network import TORINO
from heimdall.simulation.propagation import draw_scenes
from heimdall.simulation.scenes import FIRST_CAPTURE, interleaved, sigmf_metadata
from heimdall.simulation.simulator import PLAIN, receive

NAME = "Venaria"


def jobs(count, seed, *, transmitters=None, where=None, first=0):
    """Return (metadata, body) of jobs.

    Args:
        transmitters: the number of transmitters that stand still and take turns, or None for a new one in each job.
        where: selects the positions (east, north) in metres that are allowed.
        first: the number of the first job. The same seed gives the same transmitters, with other noise.
    """
    scenes = draw_scenes(TORINO, 20 * (first + count), np.random.default_rng(seed))
    if transmitters is not None:
        scenes = draw_scenes(TORINO, transmitters, np.random.default_rng(seed))
        scenes = replace(scenes, present=np.ones_like(scenes.present))
    allowed = [index for index, truth in enumerate(scenes.truth_m) if where is None or where(*truth)]
    made = []
    for number in range(first, first + count):
        rng = np.random.default_rng([seed, number])
        reception = receive(TORINO, scenes, allowed[number % len(allowed)], rng, datatype="ci8")
        made.append((sigmf_metadata(TORINO, reception, "ci8", FIRST_CAPTURE, PLAIN), interleaved(reception)))
    return made


def with_fault(job, fault, name=NAME):
    """Return a job in which the named receiver is weak, dead, late or absent, or sends only noise."""
    metadata = json.loads(json.dumps(job[0]))
    receivers = metadata["global"]["heimdall:receivers"]
    channel = next((index for index, receiver in enumerate(receivers) if receiver["id"] == name), None)
    if channel is None:
        return job
    samples = np.frombuffer(job[1], np.int8).reshape(-1, len(receivers), 2).copy()
    if fault == "weak":
        receivers[channel]["full_scale_dbm"] -= 10
    elif fault == "dead":
        samples[:, channel] = 0
    elif fault == "noise":
        samples[:, channel] = np.random.default_rng(len(job[1]) + int(samples.sum()) % 999).normal(
            0, 20, (len(samples), 2)
        )
    elif fault == "late":
        receivers[channel]["time_error_ns"] = -2000.0
    elif fault == "absent":
        del receivers[channel]
        metadata["global"]["core:num_channels"] -= 1
        samples = np.delete(samples, channel, axis=1)
    return metadata, samples.tobytes()
