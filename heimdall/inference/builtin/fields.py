"""Named fields for the solver's input tensor and loop state.

An ONNX loop can select, gather and scatter a candidate's state cheaply only if it is packed into one tensor. A `Record`
names the rows of such a tensor, so that no code depends on their order.
"""

from typing import ClassVar, Final, Self

import numpy as np
from numpy.typing import NDArray

from heimdall.inference.builtin.graph import Symbol, concat
from heimdall.numerics.geo.paths import SPEED_OF_LIGHT_M_S

NS_PER_KM: Final = 1e12 / SPEED_OF_LIGHT_M_S
"""Nanoseconds that light takes for 1 km in vacuum. The graph expresses all times as kilometres."""
_M_PER_KM: Final = 1e3


class Field:
    """A descriptor that names `size` consecutive rows of a `Record`, in declaration order."""

    def __init__(self, size: int = 1) -> None:
        self.size = size

    def __set_name__(self, owner: type[Record], name: str) -> None:
        self.name, self.rows = name, range(owner.size, owner.size + self.size)
        owner.fields, owner.size = (*owner.fields, self), self.rows.stop

    def __get__(self, record: Record, owner: type[Record]) -> Symbol:
        return record.packed.take(self.rows)


class Record:
    """A tensor whose second last axis holds the fields that a subclass declares."""

    fields: ClassVar[tuple[Field, ...]] = ()
    size: ClassVar[int] = 0

    def __init__(self, packed: Symbol) -> None:
        self.packed = packed

    @classmethod
    def of(cls, **values: Symbol) -> Self:
        """Create a record by concatenating one value per field."""
        return cls(concat(*(values[field.name] for field in cls.fields)))

    @classmethod
    def marks(cls, name: str) -> NDArray[np.float64]:
        """Return a column mask that is 1 in the rows of the named field, and 0 elsewhere."""
        (field,) = (declared for declared in cls.fields if declared.name == name)
        return np.isin(np.arange(cls.size), field.rows).astype(np.float64)[:, np.newaxis]


class _Column(Field):
    """An input field that comes from a column of `receiver_features`, scaled to kilometres or degrees."""

    def __init__(self, column: str, scale: float = 1.0) -> None:
        super().__init__()
        self.column, self.scale = column, scale


class Inputs(Record):
    """The solver's per-receiver inputs. The last axis indexes the receivers, and unused slots are all zeros."""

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
    """The best position found so far from one starting point, with its cost and covariance."""

    normal = Field(3)
    height = Field()
    cost = Field()
    """The candidate position's total cost: its χ² plus the penalties from the position priors."""
    chi_square = Field()
    covariance = Field(3)
    """The east-north covariance, as (ee, en, nn)."""
    height_variance = Field()


class Step(Record):
    """The next update to try for a `Candidate`."""

    normal = Field(3)
    height = Field()
    sigmas = Field()
    """The length of the Gauss-Newton step, in standard deviations of the current position estimate."""


class Summary(Record):
    """The solver's fixed-size outputs. Each field becomes the model output of the same name."""

    position = Field(2)
    cholesky = Field(3)
    second_position = Field(5)
    """The alternative solution's position and Cholesky factor, or zeros if there is no alternative."""
    height = Field(2)
    """The estimated height and its sigma, in metres."""
    chi_square = Field()
    consistency = Field()
