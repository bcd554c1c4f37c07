"""The solver's input, and what its loops carry, as named fields of column vectors.

A loop selects, gathers and scatters all that it knows about a candidate at once, which is cheap only if that is one
tensor. A `Record` names the rows of such a tensor, so that no code depends on their order.
"""

from typing import ClassVar, Final, Self

import numpy as np
from numpy.typing import NDArray

from heimdall.geo.paths import SPEED_OF_LIGHT_M_S
from heimdall.solver.graph import Symbol, concat

NS_PER_KM: Final = 1e12 / SPEED_OF_LIGHT_M_S
"""Times are given to the graph as the distance that light covers in vacuum."""
_M_PER_KM: Final = 1e3


class Field:
    """Some rows of a `Record`, which follow those of the field before."""

    def __init__(self, size: int = 1) -> None:
        self.size = size

    def __set_name__(self, owner: type["Record"], name: str) -> None:
        self.name, self.rows = name, range(owner.size, owner.size + self.size)
        owner.fields, owner.size = (*owner.fields, self), self.rows.stop

    def __get__(self, record: "Record", owner: type["Record"]) -> Symbol:
        return record.packed.take(self.rows)


class Record:
    """A tensor whose second last axis holds the fields that a subclass declares."""

    fields: ClassVar[tuple[Field, ...]] = ()
    size: ClassVar[int] = 0

    def __init__(self, packed: Symbol) -> None:
        self.packed = packed

    @classmethod
    def of(cls, **values: Symbol) -> Self:
        """Pack a value for each field."""
        return cls(concat(*(values[field.name] for field in cls.fields)))

    @classmethod
    def marks(cls, name: str) -> NDArray[np.float64]:
        """A column that is 1 in the rows of a field, and 0 elsewhere."""
        (field,) = (one for one in cls.fields if one.name == name)
        return np.isin(np.arange(cls.size), field.rows).astype(np.float64)[:, np.newaxis]


class _Column(Field):
    """A column of the contract's `receiver_features`, and the scale that gives kilometres or degrees."""

    def __init__(self, column: str, scale: float = 1.0) -> None:
        super().__init__()
        self.column, self.scale = column, scale


class Inputs(Record):
    """What is known about each receiver. The last axis counts the receivers; unused ones are all zeros."""

    arrival = _Column("arrival_ns", NS_PER_KM)
    sigma = _Column("arrival_sigma_ns", NS_PER_KM)
    tilt = _Column("arrival_tilt_ns", NS_PER_KM)
    clock_sigma = _Column("time_sigma_ns", NS_PER_KM)
    heard = _Column("arrival_heard")
    latitude = _Column("lat")
    north = _Column("delta_lat")
    east = _Column("delta_lon")
    altitude = _Column("alt", _M_PER_KM)
    straight = _Column("path_line_of_sight")
    sky = _Column("path_sky")
    height = _Column("path_height_m", _M_PER_KM)
    height_sigma = _Column("path_height_sigma_m", _M_PER_KM)
    within_north = _Column("within_delta_lat")
    within_east = _Column("within_delta_lon")
    within_radius = _Column("within_radius_m", _M_PER_KM)


COLUMNS: Final = {field.column: field.scale for field in Inputs.fields if isinstance(field, _Column)}
"""The input's columns in their order, each with its scale."""


class Candidate(Record):
    """The best place that the search from one start has reached."""

    normal = Field(3)
    height = Field()
    cost = Field()
    """`chi_square`, plus the priors of the position."""
    chi_square = Field()
    covariance = Field(3)
    """East and north: ee, en, nn."""
    height_variance = Field()


class Step(Record):
    """The change of a `Candidate` that is tried next."""

    normal = Field(3)
    height = Field()
    sigmas = Field()
    """The step's length, in standard deviations of the candidate."""


class Summary(Record):
    """The outputs whose size does not depend on the number of receivers, under their names."""

    position = Field(2)
    cholesky = Field(3)
    second_position = Field(5)
    """Its position and cholesky; zeros if there is none."""
    height = Field(2)
    """The estimate and its sigma, metres."""
    chi_square = Field()
    consistency = Field()
