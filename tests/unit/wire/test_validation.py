from typing import Annotated

import pytest
from pydantic import BaseModel, Field, ValidationError, field_validator

from heimdall.wire.job import JobHeaders
from heimdall.wire.validation import explain, faults


class Place(BaseModel):
    """A model with errors that pydantic words in its own way."""

    latitude: Annotated[float, Field(ge=-90, le=90)]
    sigma: list[Annotated[float, Field(gt=0)] | Annotated[int, Field(gt=5)]] = []

    @field_validator("latitude")
    @classmethod
    def _not_seven(cls, value: float) -> float:
        if value == 7:
            raise ValueError("must not be seven")
        return value


def fault_of(document):
    """The error message of an invalid document."""
    with pytest.raises(ValidationError) as caught:
        Place.model_validate(document)
    return caught.value


def test_place_and_fault_in_one_line():
    """The message has place and fault, without pydantic's preamble and link."""
    assert explain(fault_of({"latitude": 91})) == "latitude: Input should be less than or equal to 90"
    assert explain(fault_of({"latitude": 7})) == "latitude: must not be seven"


def test_a_fault_of_the_whole_has_no_place():
    """A document that is not an object has an error without a place."""
    assert explain(fault_of([])).startswith("Input should be")


def test_names_of_pydantic_types_are_no_places():
    """Alternatives of a union are not keys of the document."""
    assert {place for place, _ in faults(fault_of({"latitude": 1, "sigma": [-1.5]}), 9)} == {"sigma/0"}


def test_at_most_so_many_faults():
    """A document with a thousand errors gets a short message."""
    error = fault_of({"latitude": 1, "sigma": [-1.5] * 100})
    assert len(faults(error, 3)) == 3
    assert explain(error, 2).count(";") == 1


def test_the_value_is_not_repeated():
    """The value may be a secret."""
    assert "hunter2" not in explain(fault_of({"latitude": "hunter2"}))


@pytest.mark.parametrize(
    ("confidence", "message"),
    [
        ([0.1] * 9, "confidence: List should have at most 8 items after validation, not 9"),
        ([0.5, 2.0], "confidence/1: Input should be less than or equal to 0.999"),
        ("much", "confidence: Input should be a valid number, unable to parse string as a number"),
    ],
)
def test_only_the_fault_of_the_matching_type(confidence: object, message: str) -> None:
    """Where a number or a list is allowed, a list is not called a wrong number."""
    with pytest.raises(ValidationError) as caught:
        JobHeaders.model_validate({"confidence": confidence})
    assert explain(caught.value, 5) == message
