"""Settings from the environment, frozen and checked against each other; the source of docs/configuration.md."""

import os
import socket
from collections.abc import Iterable, Mapping
from difflib import get_close_matches
from importlib.util import find_spec
from pathlib import Path
from secrets import token_hex
from typing import Annotated, Literal, Self

from pydantic import Field, SecretStr, ValidationError, ValidationInfo, field_validator, model_validator
from pydantic_settings import (
    BaseSettings,
    InitSettingsSource,
    NoDecode,
    PydanticBaseSettingsSource,
    SettingsConfigDict,
)

from heimdall.wire.validation import faults
from worker.config.aliases import specified, variables_of
from worker.config.urls import check_amqp_url, check_redis_url, check_registry_uri
from worker.jobs.claim_stores import USER, source_prefix

ENV_PREFIX = "HEIMDALL_"
_MIB = 1024 * 1024
MAX_PROCESSES = 1024
_BATCHES_PREFETCHED = 4
_DECODED = 4  # Bytes of complex64 per byte of the tersest datatypes, ci8 and cu8.

_URL_CHECKS = {
    "amqp_url": check_amqp_url,
    "redis_url": check_redis_url,
    "mlflow_tracking_uri": check_registry_uri,
}

Names = Annotated[tuple[str, ...], NoDecode]

_OF_TOOLS = (
    "HEIMDALL_TEST_",
    "HEIMDALL_CHAOS_",
    "HEIMDALL_LOCAL_",
    "HEIMDALL_GATEWAY_",
    "HEIMDALL_DATA",
    "HEIMDALL_UP_DIR",
)
"""Prefixes of variables that belong to other programs: tests, fault injection, `heimdall up`, the gateway."""
_MIN_SIMILARITY = 0.8  # Similarity, 0 to 1; the common prefix alone gives 0.6.


class Settings(BaseSettings):
    """The worker's settings. The environment variable of a field is `HEIMDALL_` and its name in upper case."""

    model_config = SettingsConfigDict(
        env_prefix=ENV_PREFIX,
        frozen=True,
        extra="ignore",
        hide_input_in_errors=True,
        str_strip_whitespace=True,  # Files with variables and secrets often end in a space or a line break.
    )

    @classmethod
    def settings_customise_sources(
        cls,
        settings_cls: type[BaseSettings],
        init_settings: PydanticBaseSettingsSource,
        env_settings: PydanticBaseSettingsSource,
        dotenv_settings: PydanticBaseSettingsSource,  # noqa: ARG003 - the library's signature
        file_secret_settings: PydanticBaseSettingsSource,  # noqa: ARG003
    ) -> tuple[PydanticBaseSettingsSource, ...]:
        """Sources of settings in order of precedence."""
        return init_settings, env_settings, InitSettingsSource(settings_cls, specified(os.environ))

    amqp_url: SecretStr = Field(
        SecretStr("amqp://guest:guest@127.0.0.1/"),
        description="URL of RabbitMQ; for a cluster several, separated by white space. With TLS: amqps://…?cafile=…",
    )
    redis_url: SecretStr = Field(
        SecretStr("redis://127.0.0.1:6379/0"),
        description="URL of Redis, 7.0 or later; with TLS: rediss://…?ssl_ca_certs=… "
        "Also redis[s]+sentinel://HOST,HOST/SERVICE/DB and redis[s]+cluster://HOST,HOST.",
    )
    mlflow_tracking_uri: SecretStr = Field(
        SecretStr("http://127.0.0.1:5000"), description="URL of the MLflow server, or of its database: sqlite:///…"
    )
    model_name: str = Field(
        "heimdall", pattern=r"^[A-Za-z0-9_.-]{1,64}$", description="Name of the registered model to serve."
    )
    instance: str = Field(
        default_factory=lambda: f"{socket.gethostname()[:100]}-{os.getpid()}-{token_hex(2)}",
        pattern=r"^[A-Za-z0-9_.-]{1,128}$",
        description="Name of this worker in logs, replies and commands; must be unique, as the default is.",
    )
    processes: Annotated[int, Field(ge=1, le=MAX_PROCESSES)] | Literal["auto"] = Field(
        1, description="Processes of this worker, each with its own prefetch and memory budget; `auto` = one per core."
    )

    routing_key: str = Field(
        "localize", pattern=r"^localize(\.[A-Za-z0-9_-]+)?$", description="Routing key of the jobs."
    )
    queue: str = Field(
        "heimdall.inference", pattern=r"^heimdall\.[A-Za-z0-9_.-]+$", description="Queue that the jobs wait in."
    )
    declare_topology: bool = Field(
        True, description="Declare exchanges and queues; false if they exist and the login may not configure them."
    )
    queue_max_bytes: int = Field(
        1024 * _MIB, ge=_MIB, description="Size at which the job queue refuses new jobs, bytes."
    )
    dead_max_bytes: int = Field(
        256 * _MIB, ge=_MIB, description="Size at which heimdall.dead drops its oldest letters, bytes."
    )
    prefetch_count: int = Field(
        128, ge=1, le=65_535, description="Maximum number of jobs in progress; at least 4 batches."
    )
    confirm_timeout_s: float = Field(30.0, gt=0, description="Time limit for a broker's confirm, seconds.")
    events_enabled: bool = Field(True, description="Publish each result and error to heimdall.events.")
    events_durable: bool = Field(
        True, description="Declare heimdall.events as durable; false if another program declares it as not durable."
    )
    control_users: Names = Field(("operator",), description="Users who may send commands.")

    max_batch_size: int = Field(
        32, ge=1, le=1024, description="Maximum number of samples per ONNX run, and of jobs per micro-batch."
    )
    max_wait_ms: float = Field(
        5.0,
        ge=0,
        description="Time window: how long a job waits for its batch to fill, milliseconds. Setting it turns it on.",
    )
    eager: bool = Field(
        True, description="Start a batch as soon as the worker is free. Default: false if HEIMDALL_MAX_WAIT_MS is set."
    )
    max_body_bytes: int = Field(4 * _MIB, ge=1024, description="Maximum size of a job's body, bytes.")
    memory_budget_bytes: int = Field(
        1024 * _MIB, ge=_MIB, description="Memory for jobs in progress and their computation, bytes; other jobs wait."
    )
    max_overlap: float = Field(
        4.0,
        ge=1.0,
        le=100.0,
        description="Maximum total length of a batch job's samples, as a multiple of its dataset.",
    )
    claim_sources: Names = Field(
        (),
        description="Prefixes below which claimed datasets may be fetched: s3://bucket/prefix, file:///folder. "
        "`{user}` stands for the job's publisher, as validated by the broker: s3://iq/{user}.",
    )
    claim_immutable_sources: Names = Field(
        (),
        description="Prefixes below which files never change once written. Claims may omit size and sha256 there.",
    )
    claim_max_bytes: int = Field(64 * _MIB, ge=1024, description="Maximum size of a claimed dataset, bytes.")
    claim_memory_bytes: int = Field(64 * _MIB, ge=1024, description="Memory for claimed datasets, bytes.")
    claim_timeout_s: float = Field(20.0, gt=0, description="Time limit for fetching a job's datasets, seconds.")
    stale_after_s: float = Field(10.0, gt=0, description="Age above which a result is flagged `stale`, seconds.")

    providers: Names = Field(
        ("CPUExecutionProvider",), description="Execution providers of ONNX Runtime, preferred first."
    )
    kernels: Literal["auto", "compiled", "numpy"] = Field(
        "auto",
        description="`auto` uses the compiled kernels if they are built, `compiled` insists on them, and `numpy` turns "
        "them off. The library, the commands and the build read this variable too.",
    )
    provider_fallback: bool = Field(False, description="Serve even if one of the providers cannot be started.")
    intra_op_threads: int = Field(1, ge=1, description="Threads per ONNX run.")
    require_golden: bool = Field(True, description="Refuse models without golden vectors.")
    registry_poll_s: float = Field(30.0, gt=0, description="Interval at which the registry is read, seconds.")
    registry_timeout_s: float = Field(20.0, gt=0, description="Time limit for reading the registry, seconds.")
    download_timeout_s: float = Field(600.0, gt=0, description="Time limit for downloading a version, seconds.")
    state_dir: Path | None = Field(
        None, description="Folder that keeps the versions that serve, for fast starts and starts without the registry."
    )
    proof_timeout_s: float = Field(
        45.0, gt=0, description="CPU time limit for proving a version, seconds; by the clock, ten times as long."
    )
    proof_memory_bytes: int = Field(4096 * _MIB, ge=64 * _MIB, description="Memory limit for proving a version, bytes.")
    canary_timeout_s: float = Field(
        3.0,
        gt=0,
        description="Time after which production takes over the jobs of a canary that has not answered, seconds.",
    )
    reload_jitter_s: float = Field(
        2.0,
        ge=0,
        description="Maximum random delay before a reload, so that workers do not all reload at once, seconds.",
    )

    truth_users: Names = Field((), description="Publishers whose true positions count. They can fail a canary.")
    keep_to: str = Field("", description="Where IQ jobs are kept for retraining: file:///folder, s3://bucket/prefix.")
    keep_share: float = Field(0.01, ge=0, le=1, description="Share of the jobs without a truth that are kept.")
    keep_bytes_per_day: int = Field(10_240 * _MIB, ge=1024, description="Bytes that a process keeps per day (UTC).")
    keep_memory_bytes: int = Field(128 * _MIB, ge=_MIB, description="Memory for jobs that wait to be kept, bytes.")

    result_ttl_s: int = Field(3600, ge=1, description="Time to live of stored outcomes, seconds.")
    max_outcome_bytes: int = Field(_MIB, ge=16 * 1024, description="Maximum size of a result, bytes.")
    publisher_share: float = Field(
        0.2,
        gt=0,
        le=1,
        description="A publisher's quota, as a fraction of Redis's maxmemory. It applies once Redis is half full.",
    )
    redis_hold_s: float = Field(
        300.0, gt=0, description="Time that jobs in progress wait for Redis before they return to the queue, seconds."
    )
    redis_timeout_s: float = Field(5.0, gt=0, description="Time limit for a call to Redis, seconds.")
    cache_enabled: bool = Field(True, description="Cache model output in Redis.")
    cache_ttl_s: int = Field(600, ge=1, description="Time to live of cached model output, seconds.")

    http_host: str = Field(
        "127.0.0.1", min_length=1, description="Address of the HTTP server for metrics and health; 0.0.0.0 = all."
    )
    http_port: int = Field(
        8080, ge=0, le=65_535, description="Port of the HTTP server; 0 = any free port, which is logged."
    )
    live_timeout_s: float = Field(
        60.0,
        gt=0,
        description="Time without progress on any job after which the worker reports itself as dead, seconds.",
    )
    grace_s: float = Field(
        30.0, gt=5, description="Time from SIGTERM to SIGKILL, seconds; jobs have 5 s less to finish."
    )
    log_level: Literal["DEBUG", "INFO", "WARNING", "ERROR"] = Field("INFO", description="Minimum level of log events.")
    log_format: Literal["json", "console"] = Field(
        "json", description="`json`: one object per line; `console`: for a terminal."
    )

    @model_validator(mode="before")
    @classmethod
    def _window_is_used(cls, stated: dict[str, object]) -> dict[str, object]:
        return {"eager": False} | stated if "max_wait_ms" in stated else stated

    @field_validator(
        "control_users", "truth_users", "providers", "claim_sources", "claim_immutable_sources", mode="before"
    )
    @classmethod
    def _split(cls, value: object) -> object:
        return tuple(part.strip() for part in value.split(",") if part.strip()) if isinstance(value, str) else value

    @field_validator("state_dir", mode="before")
    @classmethod
    def _is_folder(cls, value: object) -> object:
        """An empty path would be the current directory."""
        return None if isinstance(value, str) and not value.strip() else value

    @field_validator("processes", mode="before")
    @classmethod
    def _is_count(cls, value: object) -> object:
        """One message for both types that it may have."""
        text = str(value)
        if text != "auto" and not (text.isdecimal() and 1 <= int(text) <= MAX_PROCESSES):
            raise ValueError(f"must be a number from 1 to {MAX_PROCESSES}, or `auto`")
        return value

    @field_validator(*_URL_CHECKS)
    @classmethod
    def _is_url(cls, value: SecretStr, info: ValidationInfo) -> SecretStr:
        _URL_CHECKS[str(info.field_name)](value.get_secret_value())
        return value

    @field_validator("claim_sources", "claim_immutable_sources")
    @classmethod
    def _are_claim_sources(cls, value: tuple[str, ...]) -> tuple[str, ...]:
        return tuple(map(_usable_prefix, value))

    @field_validator("keep_to")
    @classmethod
    def _is_store(cls, value: str) -> str:
        if USER in value:
            raise ValueError(f"must not contain {USER}: no name comes from a job")
        return value and _usable_prefix(value)

    @model_validator(mode="after")
    def _claims_fit(self) -> Self:
        if not self.claim_sources:
            return self
        if self.claim_max_bytes > self.claim_memory_bytes:
            raise ValueError(
                f"HEIMDALL_CLAIM_MAX_BYTES {self.claim_max_bytes} is over HEIMDALL_CLAIM_MEMORY_BYTES "
                f"{self.claim_memory_bytes}: the largest dataset would never be fetched"
            )
        if self.claim_timeout_s >= self.live_timeout_s:
            raise ValueError(
                f"HEIMDALL_CLAIM_TIMEOUT_S {self.claim_timeout_s:g} is not below HEIMDALL_LIVE_TIMEOUT_S "
                f"{self.live_timeout_s:g}: a slow store would make the worker look dead"
            )
        return self

    @model_validator(mode="after")
    def _fits(self) -> Self:
        if self.prefetch_count < _BATCHES_PREFETCHED * self.max_batch_size:
            raise ValueError(
                f"HEIMDALL_PREFETCH_COUNT {self.prefetch_count} is less than {_BATCHES_PREFETCHED} x "
                f"HEIMDALL_MAX_BATCH_SIZE {self.max_batch_size}: the stages (filling, features, session, settling) "
                "would starve"
            )
        held = (self.prefetch_count + _DECODED * self.max_batch_size) * self.max_body_bytes
        fetched = (1 + _DECODED) * self.claim_memory_bytes if self.claim_sources else 0
        if held + fetched > self.memory_budget_bytes:
            more = f" and {1 + _DECODED} x HEIMDALL_CLAIM_MEMORY_BYTES {fetched} bytes" if fetched else ""
            raise ValueError(
                f"(HEIMDALL_PREFETCH_COUNT + {_DECODED} x HEIMDALL_MAX_BATCH_SIZE) x HEIMDALL_MAX_BODY_BYTES is {held} "
                f"bytes{more}, over HEIMDALL_MEMORY_BUDGET_BYTES {self.memory_budget_bytes}: lower one of them, or "
                "raise the budget"
            )
        return self

    @property
    def compute_bytes(self) -> int:
        """Bytes of the memory budget left for decoding and computing when all bodies are in memory."""
        fetched = self.claim_memory_bytes if self.claim_sources else 0
        return self.memory_budget_bytes - self.prefetch_count * self.max_body_bytes - fetched


def _usable_prefix(text: str) -> str:
    prefix = source_prefix(text)
    if prefix.startswith("s3://") and find_spec("boto3") is None:
        raise ValueError('s3:// needs boto3: pip install ".[worker,s3]"')
    return prefix


def refusals(error: ValidationError) -> list[str]:
    """Say what is wrong with each refused setting, after the variable that the operator has set."""
    # A check across several settings names them itself.
    return [
        f"{variable_of(setting, os.environ)}: {wrong}" if setting else wrong
        for setting, wrong in faults(error, len(Settings.model_fields))
    ]


def variable_of(setting: str, environment: Mapping[str, str]) -> str:
    """The variable that a setting is read from: its own, or an alternative one."""
    own = f"{ENV_PREFIX}{setting.upper()}"
    is_set = any(name.upper() == own for name in environment)
    return own if is_set else variables_of(setting, environment) or own


def unknown_variables(environment: Iterable[str]) -> dict[str, str | None]:
    """Variables with the prefix of settings that are none, each with the setting of a similar name, if there is one."""
    known = [ENV_PREFIX + name.upper() for name in Settings.model_fields]
    ours = [name for name in sorted(environment) if name.upper().startswith(ENV_PREFIX)]
    unknown = [name for name in ours if name.upper() not in known and not name.upper().startswith(_OF_TOOLS)]
    return {name: next(iter(get_close_matches(name.upper(), known, 1, _MIN_SIMILARITY)), None) for name in unknown}
