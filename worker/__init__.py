"""The Heimdall worker, a service that consumes IQ jobs from a queue and locates each transmitter with a model."""

from pkgutil import extend_path

from heimdall.support.aliases import alias_modules

# A project's own folder of this name, without `__init__.py`, stays importable.
__path__ = extend_path(__path__, __name__)

# These modules moved to the library. Their old paths still work, because earlier releases' examples import them.
_SAME_PATH = (
    "geo.ellipse",
    "geo.receiver_geometry",
    "geo.wgs84",
    "jobs.reading",
    "jobs.recording",
    "model.admission",
    "model.features",
    "model.measures",
    "model.model",
    "model.outputs",
    "model.session",
)
alias_modules(
    {f"worker.{name}": f"heimdall.{name}" for name in _SAME_PATH}
    | dict.fromkeys(("worker.dsp", "worker.geo", "worker.model"))
    | {
        "worker.dsp.arrival_bins": "heimdall.dsp.arrival.bins",
        "worker.dsp.log_mel": "heimdall.dsp.spectrogram.log_mel",
        "worker.model.contract": "heimdall.model.contract.document",
        "worker.model.contract_inputs": "heimdall.model.contract.inputs",
        "worker.model.items": "heimdall.model.receiver_rows",
        "worker.tasks": "heimdall.support.tasks",
        "worker.rollout.files": "heimdall.model.files",
    },
    renamed={
        "worker.model.features": {"FeaturePlan.seat": "item"},
        "worker.model.items": {"Item.seats": "rows"},
        "worker.model.model": {"Model.seat": "item", "Item.seats": "rows"},
        "worker.model.outputs": {"Fix": "Estimate"},
    },
)
