"""The contract's `receivers`: which ones a model accepts, and how many."""

from typing import Literal, Self

from pydantic import Field, model_validator

from heimdall.model.contract.inputs import Document
from heimdall.wire.geo import Point, Receiver, ReceiverId
from heimdall.wire.sigmf import MAX_CHANNELS


class Slot(Document):
    """A receiver from training; channels are matched by id."""

    id: ReceiverId
    geolocation: Point


class Slots(Document):
    """A fixed network: each receiver has its own row, filled if the receiver is absent."""

    slots: list[Slot] = Field(min_length=1, max_length=MAX_CHANNELS)
    min_present: int = Field(1, ge=1)

    @model_validator(mode="after")
    def _consistent(self) -> Self:
        ids = [slot.id for slot in self.slots]
        if len(set(ids)) != len(ids):
            raise ValueError("two slots share an id")
        if self.min_present > len(ids):
            raise ValueError(f"min_present {self.min_present} is more than the {len(ids)} slots")
        return self

    @property
    def capacity(self) -> int:
        """Rows of the receiver axis."""
        return len(self.slots)


class SetLimits(Document):
    """Maximum number of receivers, and which ones to keep if there are more."""

    max: int = Field(ge=1, le=MAX_CHANNELS)
    keep: Literal["strongest"] = "strongest"


class ReceiverSet(Document):
    """Any receivers, up to a maximum number; the remaining rows are filled."""

    set: SetLimits
    min_present: int = Field(1, ge=1)

    @property
    def capacity(self) -> int:
        """Rows of the receiver axis."""
        return self.set.max

    @model_validator(mode="after")
    def _consistent(self) -> Self:
        if self.min_present > self.set.max:
            raise ValueError(f"min_present {self.min_present} is more than the {self.set.max} receivers of the set")
        return self


def slot_receivers(receivers: Slots | ReceiverSet) -> list[Receiver]:
    """Receivers of a fixed network, in slot order; empty for a set."""
    if not isinstance(receivers, Slots):
        return []
    return [Receiver(id=slot.id, geolocation=slot.geolocation) for slot in receivers.slots]
