from typing import Annotated

import pytest
from pydantic import BaseModel, Field, ValidationError, field_validator

from heimdall.wire.job import JobHeaders
from heimdall.wire.validation import explain, faults


class Place(BaseModel):
    """A test model that produces range, custom-validator and union errors."""

    latitude: Annotated[float, Field(ge=-90, le=90)]
    sigma: list[Annotated[float, Field(gt=0)] | Annotated[int, Field(gt=5)]] = []

    @field_validator("latitude")
    @classmethod
    def _not_seven(cls, value: float) -> float:
        if value == 7:
            raise ValueError("must not be seven")
        return value


def fault_of(document):
    """Return the `ValidationError` that an invalid document raises."""
    with pytest.raises(ValidationError) as caught:
        Place.model_validate(document)
    return caught.value


def test_error_is_one_line_with_field_path_and_message():
    """`explain` gives the field path and the problem, without pydantic's preamble and link."""
    assert explain(fault_of({"latitude": 91})) == "latitude: Input should be less than or equal to 90"
    assert explain(fault_of({"latitude": 7})) == "latitude: must not be seven"


def test_top_level_error_has_no_field_path():
    """The error for a document that is not an object has no path prefix."""
    assert explain(fault_of([])).startswith("Input should be")


def test_union_type_names_are_omitted_from_field_paths():
    """The names that pydantic gives to union alternatives are dropped, since they are not keys of the document."""
    assert {place for place, _ in faults(fault_of({"latitude": 1, "sigma": [-1.5]}), 9)} == {"sigma/0"}


def test_number_of_reported_errors_is_limited():
    """A document with hundreds of errors still gets a short message."""
    error = fault_of({"latitude": 1, "sigma": [-1.5] * 100})
    assert len(faults(error, 3)) == 3
    assert explain(error, 2).count(";") == 1


def test_invalid_value_is_not_echoed_in_the_error():
    """The error omits the input value, which could be a secret."""
    assert "hunter2" not in explain(fault_of({"latitude": "hunter2"}))


@pytest.mark.parametrize(
    ("confidence", "message"),
    [
        ([0.1] * 9, "confidence: List should have at most 8 items after validation, not 9"),
        ([0.5, 2.0], "confidence/1: Input should be less than or equal to 0.999"),
        ("much", "confidence: Input should be a valid number, unable to parse string as a number"),
    ],
)
def test_union_error_mentions_only_the_alternative_that_matches_the_input_type(
    confidence: object, message: str
) -> None:
    """If a field accepts a number or a list, an invalid list is not also reported as an invalid number."""
    with pytest.raises(ValidationError) as caught:
        JobHeaders.model_validate({"confidence": confidence})
    assert explain(caught.value, 5) == message
