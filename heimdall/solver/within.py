"""The prior of a job that says where its transmitter can be: a term of the solver's cost, which is zero otherwise.

At the distance d from the centre of a circle with the radius R, it is Student's t in two dimensions:

    cost = (n + 2)·ln(1 + d²/(n·R²))        n = `WITHIN_DEGREES`

Its tails are long, so it holds coarse measurements together, and yields to good ones. A scale smaller than R
would leave transmitters near the edge outside their ellipses. Lengths are kilometres.
"""

from dataclasses import dataclass
from typing import Self

from heimdall.model.propagation import WITHIN_DEGREES
from heimdall.solver.earth import RADIAN, normal_at, surface
from heimdall.solver.fields import Inputs
from heimdall.solver.graph import Symbol


@dataclass(frozen=True, slots=True)
class WithinPrior:
    """The prior of each item.

    Attributes:
        is_stated: whether the job has a circle.
        centre: its point on the ellipsoid.
        strength: n + 2, or 0 without a circle.
        width2: n·R².
    """

    is_stated: Symbol
    centre: Symbol
    radius: Symbol
    strength: Symbol
    width2: Symbol

    @classmethod
    def of(cls, common: Inputs, origin_latitude: Symbol) -> Self:
        """From the inputs that an item's receivers share, and the latitude of their origin in radians."""
        radius = common.within_radius
        is_stated = radius > 0.0
        centre = surface(normal_at(origin_latitude + common.within_north * RADIAN, common.within_east * RADIAN))
        width2 = is_stated.where(radius.squared() * WITHIN_DEGREES, 1.0)
        return cls(is_stated, centre, radius, is_stated.double() * (WITHIN_DEGREES + 2), width2)

    def at(self, point: Symbol) -> tuple[Symbol, Symbol, Symbol]:
        """The cost of a point; and the weight of the normal prior with the same slope, with the way to its centre."""
        inwards = self.centre - point
        spread2 = self.width2 + inwards.dot(inwards)
        return self.strength * (spread2 / self.width2).op("Log"), self.strength / spread2, inwards

    def extent(self, point: Symbol) -> Symbol:
        """The distance from a point to the far side of the circle."""
        away = self.centre - point
        return away.dot(away).sqrt() + self.radius
