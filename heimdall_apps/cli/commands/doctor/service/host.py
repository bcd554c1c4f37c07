"""Check the worker's host: versions, limits, memory, folders, port, tracing, dataset stores and settings."""

import asyncio
import errno
import importlib.metadata
import os
import platform
import re
import resource
import shutil
import tempfile
from collections.abc import Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Final
from uuid import uuid4

import aiohttp
import onnxruntime as ort

from heimdall.errors import ModelRejected, reason_of
from heimdall.errors.jobs import ClaimMissing, JobError
from heimdall.inference.model.session import sample_session
from heimdall.infra.s3.failures import S3Error
from heimdall_apps.cli.console.finding import Finding, Findings, Part
from worker.config import Settings, ignored_variables, unknown_variables
from worker.config.settings import variable_of
from worker.factory import load_options
from worker.jobs.claim_stores import USER, ClaimStores
from worker.operate.processes.count import memory_remedy, needed_memory, wanted_processes
from worker.runtime.memory import BASE_BYTES, memory_limit
from worker.telemetry.tracing import ENDPOINTS, INSTALL_ADVICE, VARIABLE_ADVICE, traces_url

HOST: Final = Part("machine")
_DESCRIPTORS: Final = 1024
_FREE_BYTES: Final = 1024 * 1024 * 1024
_ANSWER_S: Final = 5.0
CLAIMS: Final = Part("claims")
_NOBODY: Final = "heimdall-doctor"


async def examine_host(settings: Settings, environment: Mapping[str, str]) -> Findings:
    """Check the machine that a worker runs on.

    Yields:
        What was found.
    """
    yield HOST.well("releases", _releases())
    for finding in (
        _providers(settings, environment),
        _descriptors(),
        _memory(settings, memory_limit()),
        *_folders(settings),
        *_without_effect(settings, environment),
    ):
        yield finding
    yield await _port(settings)
    async for finding in _traces(environment):
        yield finding


def older(version: str, minimum: str) -> bool:
    """Return whether a version such as `3.10.8` is older than `minimum`."""
    found, wanted = ([int(number) for number in re.findall(r"\d+", text)[:3]] for text in (version, minimum))
    return found < wanted


def _releases() -> str:
    packages = ("heimdall-worker", "onnxruntime", "onnxruntime-gpu", "mlflow-skinny", "redis", "aio-pika")
    found = [f"{name} {importlib.metadata.version(name)}" for name in packages if _installed(name)]
    return f"Python {platform.python_version()}, {', '.join(found)}"


def _installed(name: str) -> bool:
    return bool(list(importlib.metadata.Distribution.discover(name=name)))


def _providers(settings: Settings, environment: Mapping[str, str]) -> Finding:
    """Start the execution providers with their options, on a sample graph that ships with ONNX Runtime."""
    what, available = "ONNX Runtime providers", ort.get_available_providers()
    report = HOST.note if settings.provider_fallback else HOST.wrong
    consequence = "; models will run without it" if settings.provider_fallback else ""
    if missing := [name for name in settings.providers if name not in available]:
        variable = variable_of("providers", environment)
        remedy = (
            f"set {variable} to providers that are available here ({', '.join(available)}), or install an ONNX "
            "Runtime package that has the missing ones"
        )
        return report(what, f"{', '.join(missing)} is not available{consequence}", remedy)
    try:
        sample_session(replace(load_options(settings).session, fallback=False))
    except ModelRejected as error:
        remedy = "check HEIMDALL_PROVIDER_OPTIONS, and the provider's libraries and driver"
        return report(what, f"{error}{consequence}", remedy)
    described = (
        f"{name} with {', '.join(options)}" if (options := settings.provider_options.get(name)) else name
        for name in settings.providers
    )
    return HOST.well(what, "; ".join(described))


def _descriptors() -> Finding:
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    if 0 <= soft < _DESCRIPTORS:
        return HOST.wrong("open files", f"the limit is {soft}", f"raise it to {_DESCRIPTORS} (ulimit -n, LimitNOFILE=)")
    return HOST.well("open files", f"limit {soft}")


def _memory(settings: Settings, limit: int) -> Finding:
    processes = wanted_processes(settings)
    budget = f"the memory budget is {settings.memory_budget_bytes} bytes for each of {processes} process(es)"
    if needed_memory(settings) > limit:
        found = f"{limit} bytes are available; {budget}, and the worker itself needs another {BASE_BYTES} bytes"
        return HOST.wrong("memory", found, memory_remedy(settings, limit))
    return HOST.well("memory", f"{limit} bytes; {budget}")


def _folder_remedy(error: OSError) -> str:
    if error.errno in {errno.ENOSPC, errno.EDQUOT}:
        return "free up disk space"
    if error.errno == errno.ENOTDIR:
        return "choose a path that is a folder, not a file"
    return "give the worker's user write access, or choose another folder"


def _folders(settings: Settings) -> Iterator[Finding]:
    for what, folder in (("temporary folder", _temporary_folder()), ("HEIMDALL_STATE_DIR", settings.state_dir)):
        if folder is None:
            found = "not set, so the worker cannot start while the registry is down"
            yield HOST.note(what, found, "set it to a persistent folder")
            continue
        try:
            existing = next(path for path in (folder, *folder.absolute().parents) if path.exists())
            with tempfile.TemporaryFile(dir=existing):  # A worker creates the rest of the path.
                free = shutil.disk_usage(existing).free
        except OSError as error:
            yield HOST.wrong(what, f"{folder}: {error.strerror}", _folder_remedy(error))
            continue
        if free < _FREE_BYTES:
            yield HOST.note(
                what,
                f"{folder}: {free} bytes are free",
                "free up disk space, because whole model versions are written to this folder",
            )
        else:
            yield HOST.well(what, f"{folder}: {free} bytes are free")


def _temporary_folder() -> Path:
    """Return the temporary folder. If no candidate is writable, return $TMPDIR or /tmp for the error report."""
    try:
        return Path(tempfile.gettempdir())
    except FileNotFoundError:
        return Path(os.environ.get("TMPDIR") or "/tmp")  # noqa: S108 - nothing is stored there


def _without_effect(settings: Settings, environment: Mapping[str, str]) -> Iterator[Finding]:
    for name, resembles in unknown_variables(environment).items():
        remedy = (
            f"did you mean {resembles}?" if resembles else "no setting has a similar name: see docs/configuration.md"
        )
        yield HOST.note("settings", f"{name} is not a setting", remedy)
    for name, reason in ignored_variables(settings, environment).items():
        yield HOST.note("settings", f"{name} has no effect: {reason}", "remove it, or change the other variable")


async def _port(settings: Settings) -> Finding:
    where = f"{settings.http_host}:{settings.http_port}"
    try:
        server = await asyncio.get_running_loop().create_server(
            asyncio.Protocol, settings.http_host, settings.http_port, reuse_address=True
        )
    except OSError as error:
        remedy = (
            "if this worker is already running, no action is needed; otherwise, change HEIMDALL_HTTP_HOST or "
            "HEIMDALL_HTTP_PORT"
        )
        return HOST.note("HTTP address", f"{where}: {error.strerror or error}", remedy)
    server.close()
    return HOST.well("HTTP address", f"{where} is free")


async def _traces(environment: Mapping[str, str]) -> Findings:
    """Check that the trace collector responds. An unresponsive collector would delay every worker shutdown."""
    try:
        url = traces_url(environment)
    except ValueError as error:
        yield HOST.wrong("traces", str(error), VARIABLE_ADVICE)
        return
    if url is None:
        return
    if not _installed("opentelemetry-exporter-otlp-proto-http"):
        yield HOST.wrong("traces", "OpenTelemetry is not installed", INSTALL_ADVICE)
        return
    try:
        async with (
            aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=_ANSWER_S)) as http,
            http.post(url, data=b"", headers={"Content-Type": "application/x-protobuf"}) as answer,
        ):
            status = answer.status
    except (aiohttp.ClientError, OSError, TimeoutError, ValueError) as error:
        found = f"the collector does not answer: {reason_of(error)}"
        yield HOST.wrong(
            "traces", found, f"set {' or '.join(ENDPOINTS)} to the URL of a running collector, or unset it"
        )
        return
    yield HOST.well("traces", f"the collector answers (HTTP {status})")


async def examine_claims(settings: Settings) -> Findings:
    """Check that each dataset store listed in HEIMDALL_CLAIM_SOURCES is accessible.

    Yields:
        One finding per store.
    """
    stores = ClaimStores.of(settings.claim_sources)
    try:
        for prefix in stores.prefixes:
            yield await _claim_source(stores, prefix)
    finally:
        await stores.close()


async def _claim_source(stores: ClaimStores, prefix: str) -> Finding:
    url = f"{prefix.replace(USER, _NOBODY)}heimdall-doctor-{uuid4().hex}"
    try:
        store = stores.check(url, _NOBODY)
        await store.prepare(url)
        (await store.open(url)).close()
    except ClaimMissing as error:
        folder = prefix.partition(USER)[0].removeprefix("file://")
        if prefix.startswith("file://") and not os.access(folder, os.R_OK | os.X_OK):
            return CLAIMS.wrong(prefix, "not a readable folder", "create it, and give the worker's user read access")
        return CLAIMS.well(prefix, f"the store answers a request for a made-up dataset: {error}")
    except JobError as error:
        cause = error.__cause__.in_full if isinstance(error.__cause__, S3Error) else str(error)
        return CLAIMS.wrong(
            prefix, cause, "check the store's address, and give the worker credentials with read access"
        )
    return CLAIMS.well(prefix)
