"""Test models for each model architecture (family) that contracts must support, with reference fixes.

Each family has a contract and an ONNX graph with known weights and the real model's input and output signature. It also
has a float64 NumPy implementation that is independent of the worker and defines the expected fixes.
"""

from functools import cache

from tests.support.families.arithmetic import centroid, figures
from tests.support.families.base import EVERYBODY, METADATA_KEY, NETWORK, RATE, Expected, Family, Scene, scene
from tests.support.families.heimdall import HEIMDALL_TABLE, heimdall_net
from tests.support.families.localization import envelope_mel, localization_net
from tests.support.families.slots import slot_net
from tests.support.families.triangulation import triangulation_columns, triangulation_model

__all__ = [
    "EVERYBODY",
    "FAMILIES",
    "HEIMDALL_TABLE",
    "METADATA_KEY",
    "NETWORK",
    "RATE",
    "SET_FAMILIES",
    "Expected",
    "Family",
    "Scene",
    "centroid",
    "envelope_mel",
    "family",
    "figures",
    "heimdall_net",
    "scene",
    "triangulation_columns",
]

SET_FAMILIES = ("localization_net", "triangulation_model", "heimdall_net")
FAMILIES = (*SET_FAMILIES, "slot_net")


@cache
def family(name: str) -> Family:
    """Build the test model and reference implementation for the named model architecture."""
    return {
        "localization_net": localization_net,
        "triangulation_model": triangulation_model,
        "heimdall_net": heimdall_net,
        "slot_net": slot_net,
    }[name]()
