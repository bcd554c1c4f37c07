"""Settings by the variable names of the Heimdall system's deployments, used if `HEIMDALL_*` is not set."""

from collections.abc import Mapping
from typing import Final
from urllib.parse import quote

DIRECT: Final = {
    "RABBITMQ_URL": "amqp_url",
    "REDIS_URL": "redis_url",
    "REDIS_CACHE_TTL_SECONDS": "cache_ttl_s",
    "MLFLOW_TRACKING_URI": "mlflow_tracking_uri",
    "MLFLOW_MODEL_NAME": "model_name",
}
"""Variable → setting."""
COMPOSED: Final = {
    "amqp_url": ("RABBITMQ_HOST", "RABBITMQ_PORT", "RABBITMQ_USER", "RABBITMQ_PASSWORD", "RABBITMQ_VHOST"),
    "redis_url": ("REDIS_HOST", "REDIS_PORT", "REDIS_USERNAME", "REDIS_PASSWORD", "REDIS_DB"),
}
"""Setting → variables with the parts of its URL: host, port, user, password, path. Ignored without a host."""
STAGE: Final = "MLFLOW_MODEL_STAGE"
_SCHEMES: Final = {"amqp_url": "amqp", "redis_url": "redis"}
_DEFAULT_PATH: Final = {"amqp_url": "", "redis_url": "0"}
_KUBERNETES: Final = "tcp://"
"""With a service named `redis`, Kubernetes sets `REDIS_PORT` in every container to a URL with this prefix."""


def specified(environment: Mapping[str, str]) -> dict[str, str]:
    """Read settings from their alternative variables.

    Raises:
        ValueError: a stage that is not served, or an invalid port; the message names the variable.
    """
    _check_stage(environment.get(STAGE))
    found = {setting: environment[name] for name, setting in DIRECT.items() if environment.get(name)}
    for setting, names in COMPOSED.items():
        if setting not in found and environment.get(names[0]):
            found[setting] = _url(setting, names, environment)
    return found


def variables_of(setting: str, environment: Mapping[str, str]) -> str:
    """Names of the alternative variables that a setting is read from, such as `REDIS_HOST, REDIS_DB`; empty if none."""
    direct = [name for name, known in DIRECT.items() if known == setting and environment.get(name)]
    parts = [name for name in COMPOSED.get(setting, ()) if environment.get(name)]
    return ", ".join(direct or parts)


def _check_stage(stage: str | None) -> None:
    if stage and stage.lower() != "production":
        raise ValueError(
            f"{STAGE} {stage!r}: a worker serves the version with the alias `production`, or, where no alias is, the "
            "stage Production; for trials of another version see canary and shadow"
        )


def _url(setting: str, names: tuple[str, ...], environment: Mapping[str, str]) -> str:
    # Secrets often end in a line break.
    host, port, user, password, path = (environment.get(name, "").rstrip("\r\n") for name in names)
    if port.startswith(_KUBERNETES):
        port = ""
    if port and not port.isdecimal():
        raise ValueError(f"{names[1]} {port[:32]!r}: it must be the number of a port")
    login = f"{quote(user, safe='')}:{quote(password, safe='')}@" if user or password else ""
    place = f"[{host}]" if ":" in host else host
    if setting == "redis_url" or path == "/":  # Otherwise a slash is part of the virtual host's name.
        path = path.removeprefix("/")
    database = quote(path or _DEFAULT_PATH[setting], safe="")
    return f"{_SCHEMES[setting]}://{login}{place}{port and f':{port}'}/{database}"
