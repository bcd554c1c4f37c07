"""The base class of the models that clients read."""

from typing import Any

from pydantic import BaseModel, ConfigDict


class WireModel(BaseModel):
    """A model that accepts the data of other releases: it ignores unknown fields, and defaults missing ones."""

    model_config = ConfigDict(extra="ignore", frozen=True)

    def __setstate__(self, state: dict[Any, Any]) -> None:
        """Unpickle the model. Fields that were added since it was pickled get their defaults."""
        super().__setstate__(state)
        for name, field in type(self).model_fields.items():
            if name not in vars(self) and not field.is_required():
                vars(self)[name] = field.get_default(call_default_factory=True)
