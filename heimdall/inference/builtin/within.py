"""The solver's position prior for jobs that specify a search circle (`within`). Other jobs get a cost of zero.

The prior is a two-dimensional Student's t distribution. At the distance d from the centre of a circle of radius R,

    cost = (n + 2)·ln(1 + d²/(n·R²))        n = `WITHIN_DEGREES`

Because of its heavy tails, the prior constrains imprecise fixes but barely affects precise ones. Its scale parameter is
the full radius R. A narrower prior would pull fixes so far inwards that their error ellipses would miss transmitters
near the circle's edge. Lengths are in kilometres.
"""

from dataclasses import dataclass
from typing import Self

from heimdall.inference.builtin.earth import RADIAN, normal_at, surface
from heimdall.inference.builtin.fields import Inputs
from heimdall.inference.builtin.graph import Symbol
from heimdall.inference.features.propagation import WITHIN_DEGREES


@dataclass(frozen=True, slots=True)
class WithinPrior:
    """The search-circle prior of each batch item, a Student's t distribution with n degrees of freedom.

    Attributes:
        is_stated: whether the job specifies a circle.
        centre: the circle's centre, as a point on the ellipsoid.
        strength: n + 2, or 0 without a circle.
        width2: n times the squared radius.
    """

    is_stated: Symbol
    centre: Symbol
    radius: Symbol
    strength: Symbol
    width2: Symbol

    @classmethod
    def of(cls, common: Inputs, origin_latitude: Symbol) -> Self:
        """Create the prior from a job's inputs, and the latitude of their origin in radians."""
        radius = common.within_radius
        is_stated = radius > 0.0
        centre = surface(normal_at(origin_latitude + common.within_north * RADIAN, common.within_east * RADIAN))
        width2 = is_stated.where(radius.squared() * WITHIN_DEGREES, 1.0)
        return cls(is_stated, centre, radius, is_stated.double() * (WITHIN_DEGREES + 2), width2)

    def at(self, point: Symbol) -> tuple[Symbol, Symbol, Symbol]:
        """Return the prior's cost at a point, its weight, and the vector from the point to the circle's centre.

        The weight is the inverse variance of a Gaussian prior that has the same gradient at that point.
        """
        inwards = self.centre - point
        spread2 = self.width2 + inwards.dot(inwards)
        return self.strength * (spread2 / self.width2).op("Log"), self.strength / spread2, inwards

    def extent(self, point: Symbol) -> Symbol:
        """Return the distance from a point to the farthest edge of the job's circular search area."""
        away = self.centre - point
        return away.dot(away).sqrt() + self.radius
