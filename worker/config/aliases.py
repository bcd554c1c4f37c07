"""Alternative environment variables, such as `REDIS_URL`, that apply when the `HEIMDALL_*` variable is not set.

Deployments of the wider Heimdall system use these names.
"""

import re
from collections.abc import Mapping
from typing import Final
from urllib.parse import quote

from worker.rollout.registry.roles import STAGE_VARIABLE

PROVIDERS: Final = "ONNXRUNTIME_PROVIDERS"
DIRECT: Final = {
    "RABBITMQ_URL": "amqp_url",
    "REDIS_URL": "redis_url",
    "REDIS_CACHE_TTL_SECONDS": "cache_ttl_s",
    "MLFLOW_TRACKING_URI": "mlflow_tracking_uri",
    "MLFLOW_MODEL_NAME": "model_name",
    PROVIDERS: "providers",
}
"""Maps each alternative environment variable to the setting that it provides."""
COMPOSED: Final = {
    "amqp_url": ("RABBITMQ_HOST", "RABBITMQ_PORT", "RABBITMQ_USER", "RABBITMQ_PASSWORD", "RABBITMQ_VHOST"),
    "redis_url": ("REDIS_HOST", "REDIS_PORT", "REDIS_USERNAME", "REDIS_PASSWORD", "REDIS_DB"),
}
"""Environment variables for the parts of each connection URL: host, port, user, password and path.

They are ignored unless the host variable is set.
"""
_SCHEMES: Final = {"amqp_url": "amqp", "redis_url": "redis"}
_DEFAULT_PATH: Final = {"amqp_url": "", "redis_url": "0"}
_KUBERNETES: Final = "tcp://"
"""Prefix that identifies port values injected by Kubernetes. Such values are ignored.

If a service is named `redis`, Kubernetes sets `REDIS_PORT` to a `tcp://` URL in every container.
"""


def specified(environment: Mapping[str, str]) -> dict[str, str]:
    """Read settings from their alternative variables.

    Raises:
        ValueError: a stage that is not served, or an invalid port; the message names the variable.
    """
    _check_stage(environment.get(STAGE_VARIABLE))
    values = {setting: environment[name] for name, setting in DIRECT.items() if environment.get(name)}
    if "providers" in values:
        values["providers"] = ",".join(provider_names(values["providers"]))
    for setting, names in COMPOSED.items():
        if setting not in values and environment.get(names[0]):
            values[setting] = _url(setting, names, environment)
    return values


def provider_names(text: str) -> list[str]:
    """Split a list of providers at its commas. Programs that use pydantic's settings write it as a JSON list."""
    return re.findall(r"""[^][\s,"']+""", text)


def overriding(environment: Mapping[str, str]) -> dict[str, bool]:
    """Return the settings that an alternative variable implies, even against the `HEIMDALL_*` variables.

    `ONNXRUNTIME_PROVIDERS` lists providers in order of preference, and is often shared by machines with and without a
    GPU. So a missing one does not stop the start.
    """
    is_used = not any(name.upper() == "HEIMDALL_PROVIDERS" for name in environment)
    may_be_missing = environment.get(PROVIDERS, "").strip() not in {"", "CPUExecutionProvider"}
    return {"provider_fallback": True} if is_used and may_be_missing else {}


def variables_of(setting: str, environment: Mapping[str, str]) -> str:
    """Return the names of a setting's alias variables found in the environment, such as `REDIS_HOST, REDIS_DB`."""
    direct = [name for name, known in DIRECT.items() if known == setting and environment.get(name)]
    parts = [name for name in COMPOSED.get(setting, ()) if environment.get(name)]
    return ", ".join(direct or parts)


def _check_stage(stage: str | None) -> None:
    if stage and stage.lower() != "production":
        raise ValueError(
            f"{STAGE_VARIABLE} {stage!r} is not supported: a worker serves the version with the alias `production`, or "
            "else the one in the stage Production. To try another version, use `heimdall ctl canary` or `heimdall ctl "
            "shadow`"
        )


def _url(setting: str, names: tuple[str, ...], environment: Mapping[str, str]) -> str:
    # Secrets often end in a line break.
    host, port, user, password, path = (environment.get(name, "").rstrip("\r\n") for name in names)
    if port.startswith(_KUBERNETES):
        port = ""
    if port and not port.isdecimal():
        raise ValueError(f"{names[1]} {port[:32]!r}: it must be a port number")
    credentials = f"{quote(user, safe='')}:{quote(password, safe='')}@" if user or password else ""
    address = f"[{host}]" if ":" in host else host
    if port:
        address += f":{port}"
    if setting == "redis_url" or path == "/":  # Otherwise a slash is part of the virtual host's name.
        path = path.removeprefix("/")
    database = quote(path or _DEFAULT_PATH[setting], safe="")
    return f"{_SCHEMES[setting]}://{credentials}{address}/{database}"
