"""The `receivers` section of a model contract, which defines which receivers the model accepts."""

from collections import Counter
from typing import Literal, Self

from pydantic import Field, model_validator

from heimdall.inference.contract.inputs import Document
from heimdall.wire.geo import Point, Receiver, ReceiverId
from heimdall.wire.sigmf import MAX_CHANNELS


class Slot(Document):
    """A receiver that the model was trained with. A job's channels are matched to it by id."""

    id: ReceiverId
    geolocation: Point


class Slots(Document):
    """A fixed network in which each receiver has its own tensor row. Rows of absent receivers are padded."""

    slots: list[Slot] = Field(min_length=1, max_length=MAX_CHANNELS)
    min_present: int = Field(1, ge=1)

    @model_validator(mode="after")
    def _consistent(self) -> Self:
        ids = [slot.id for slot in self.slots]
        if repeated := [name for name, count in Counter(ids).items() if count > 1]:
            raise ValueError(f"two slots have the same id {repeated[0]!r}")
        if self.min_present > len(ids):
            raise ValueError(f"min_present {self.min_present} is more than the {len(ids)} slots")
        return self

    @property
    def capacity(self) -> int:
        """The length of the tensors' receiver axis."""
        return len(self.slots)


class SetLimits(Document):
    """Maximum number of receivers, and which ones to keep if there are more."""

    max: int = Field(ge=1, le=MAX_CHANNELS)
    keep: Literal["strongest"] = "strongest"


class ReceiverSet(Document):
    """Accepts any receivers, up to a maximum number. Unused tensor rows are padded."""

    set: SetLimits
    min_present: int = Field(1, ge=1)

    @property
    def capacity(self) -> int:
        """The length of the tensors' receiver axis."""
        return self.set.max

    @model_validator(mode="after")
    def _consistent(self) -> Self:
        if self.min_present > self.set.max:
            raise ValueError(f"min_present is {self.min_present}, but set/max allows only {self.set.max} receivers")
        return self


def slot_receivers(receivers: Slots | ReceiverSet) -> list[Receiver]:
    """Return the receivers of a fixed network in slot order, or an empty list if the model accepts any."""
    if not isinstance(receivers, Slots):
        return []
    return [Receiver(id=slot.id, geolocation=slot.geolocation) for slot in receivers.slots]
