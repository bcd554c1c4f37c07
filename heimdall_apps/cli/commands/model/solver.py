"""`heimdall model solver`: write a variant of the built-in model."""

from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path
from typing import Annotated

from pydantic import ValidationError

from heimdall.wire.transmitter import Transmitter
from heimdall.wire.validation import explain
from heimdall_apps.cli.commands.model.inputs import NoSuchModel
from heimdall_apps.cli.options.parameters import option, panel

_signal, _transmitter = map(panel, ("Signal", "Defaults for jobs that do not describe the transmitter"))


class WeightingChoice(StrEnum):
    """Values of `--weighting`."""

    NONE = "none"
    PHAT = "phat"


class PropagationChoice(StrEnum):
    """Values of `--propagation`."""

    GROUND = "ground"
    SKY = "sky"
    LINE_OF_SIGHT = "line_of_sight"


@dataclass(frozen=True, slots=True)
class SolverOptions:
    """Options that customise the built-in model. An option left as None keeps the built-in behaviour."""

    bands: Annotated[
        list[str] | None,
        _signal(
            "--bands LOW,HIGH",
            "A band to use, in hertz from the centre frequency. Leave out unmodulated carriers. Repeatable.",
        ),
    ] = None
    max_lag_ms: Annotated[
        float | None,
        _signal(
            "--max-lag-ms MS",
            "Largest delay between receivers, in milliseconds. Allow 1 ms per 300 km, plus the clock errors.",
        ),
    ] = None
    max_offset_hz: Annotated[
        float | None,
        _signal(
            "--max-offset-hz HZ",
            "Largest frequency difference between receivers, in hertz. Use 0 if they are locked to GPS.",
        ),
    ] = None
    weighting: Annotated[
        WeightingChoice | None,
        _signal(
            "--weighting none|phat",
            "Weighting of the correlation. With `phat`, all frequencies count equally; it needs both --bands and "
            "--max-lag-ms.",
        ),
    ] = None
    receivers: Annotated[int | None, option("--receivers N", "Largest number of receivers.", ge=3, le=64)] = None
    time_sigma_ns: Annotated[
        float | None,
        option("--time-sigma-ns NS", "Standard deviation of the clock error, for receivers that do not state one."),
    ] = None
    propagation: Annotated[
        PropagationChoice | None, _transmitter("--propagation ground|sky|line_of_sight", "How the signal travels.")
    ] = None
    height_m: Annotated[
        float | None,
        _transmitter(
            "--height-m METRES",
            "The transmitter's height above the ellipsoid. With --propagation sky, the reflection height.",
        ),
    ] = None
    height_sigma_m: Annotated[
        float | None, _transmitter("--height-sigma-m METRES", "Standard deviation of --height-m.")
    ] = None

    def write(self, file: Path) -> None:
        """Write the model with its contract and golden vectors.

        Raises:
            NoSuchModel: the options are not valid; nothing is written.
        """
        from heimdall.inference.builtin.export import RECEIVERS, write_solver  # noqa: PLC0415 - its imports take a second

        if self.max_lag_ms is not None and not self.max_lag_ms > 0:
            raise NoSuchModel("--max-lag-ms must be above 0")
        stated = {"propagation": self.propagation, "height_m": self.height_m, "height_sigma_m": self.height_sigma_m}
        try:
            write_solver(
                file,
                bands=sorted(map(_band, self.bands)) if self.bands else None,
                max_lag_s=None if self.max_lag_ms is None else self.max_lag_ms / 1e3,
                max_offset_hz=self.max_offset_hz,
                weighting=None if self.weighting is None else self.weighting.value,
                time_sigma_ns=self.time_sigma_ns,
                receivers=self.receivers or RECEIVERS,
                transmitter=Transmitter.model_validate(stated) if set(stated.values()) != {None} else None,
            )
        except ValidationError as error:
            raise NoSuchModel(explain(error)) from None
        except ValueError as error:
            raise NoSuchModel(str(error)) from None


def _band(text: str) -> tuple[float, float]:
    try:
        low, high = map(float, text.split(","))
    except ValueError:
        raise NoSuchModel(f"--bands {text!r:.80}: it must be LOW,HIGH in hertz, such as --bands=-400,-5") from None
    return low, high
