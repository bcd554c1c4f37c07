"""`heimdall dead`: inspect, replay or drop failed jobs."""

import asyncio
from collections.abc import Coroutine, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import orjson
import typer
from aio_pika.exceptions import AMQPError

from heimdall.errors import BrokerUnreachable, CaptureError, HeimdallError
from heimdall.infra.whole_files import write_whole
from heimdall.wire.problems import Reason
from heimdall_apps.cli.commands.dead import actions, view
from heimdall_apps.cli.commands.dead import explain as dead_explain
from heimdall_apps.cli.commands.dead import options as o
from heimdall_apps.cli.commands.dead.letter import CODES, DIAGNOSTICS_VERSION, Letter, Selection, decompressed
from heimdall_apps.cli.commands.dead.queue import MAX_LETTERS
from heimdall_apps.cli.console.exits import ExitCode, command_app, error_exit
from heimdall_apps.cli.console.messages import silence_amqp, stdout
from worker.rollout.registry.client import Registry
from worker.runtime.errors import Unavailable

app = command_app(
    name="dead",
    description="Inspect, replay or drop failed jobs.",
    no_args_is_help=True,
    epilog=(
        "Exit codes: 0 done; 1 no such dead letter or model version, or some dead letters stayed in the queue; 2 "
        "wrong argument, nothing was done; 3 the broker, Redis or the registry does not answer."
    ),
)


@app.command("list")
def list_(  # noqa: PLR0913 - a command's options
    *,
    code: o.Codes = None,
    reason: o.Reasons = None,
    since: o.Since = None,
    limit: o.Limit = o.DEFAULT_LIMIT,
    url: o.Url = o.DEFAULT_URL,
    json: o.AsJson = False,
) -> None:
    """List failed jobs and why they failed."""
    matches = _run(actions.find(url, _checked(o.selection(None, code, reason, since), url), limit))
    _warn_of_newer(matches.letters)
    if json:
        _print_json(matches.document())
        return
    view.show_list(matches.letters, matched=matches.matched, in_queue=matches.in_queue, console=stdout())


@app.command()
def show(
    job: o.Job,
    *,
    body: o.Body = None,
    url: o.Url = o.DEFAULT_URL,
    json: o.AsJson = False,
) -> None:
    """Show every field of a job's dead letters."""
    letters = _letters_of(job, url)
    if body is not None:
        letter, sent = letters[-1]
        _write(body, decompressed(sent, letter.content_encoding))
    if body == "-":
        return
    if json:
        _print_json({"letters": [letter.document() for letter, _ in letters]})
        return
    for letter, _ in letters:
        view.show_letter(letter, stdout())


@app.command()
def replay(  # noqa: PLR0913 - a command's options
    jobs: o.Jobs = None,
    *,
    code: o.Codes = None,
    reason: o.Reasons = None,
    since: o.Since = None,
    everything: o.All = False,
    limit: o.Limit = o.DEFAULT_LIMIT,
    new_id: o.NewId = False,
    routing_key: o.RoutingKey = None,
    url: o.Url = o.DEFAULT_URL,
    redis_url: o.RedisUrl = o.DEFAULT_REDIS_URL,
    json: o.AsJson = False,
) -> None:
    """Publish failed jobs again. Deletes their stored errors, but never a stored result."""
    selected = _checked(o.deliberate(o.selection(jobs, code, reason, since), everything=everything), url)
    done = _run(actions.replay(url, redis_url, selected, limit, new_id=new_id, routing_key=routing_key))
    if json:
        _print_json(actions.replay_document(done))
    else:
        view.show_replay(done, stdout())
    raise typer.Exit(ExitCode.DONE if done and actions.all_gone(done) else ExitCode.FAILED)


@app.command()
def drop(  # noqa: PLR0913 - a command's options
    jobs: o.Jobs = None,
    *,
    code: o.Codes = None,
    reason: o.Reasons = None,
    since: o.Since = None,
    everything: o.All = False,
    limit: o.Limit = o.DEFAULT_LIMIT,
    yes: o.Yes = False,
    url: o.Url = o.DEFAULT_URL,
    json: o.AsJson = False,
) -> None:
    """Delete dead letters permanently. Outcomes stored in Redis are kept."""
    selected = _checked(o.deliberate(o.selection(jobs, code, reason, since), everything=everything), url)

    async def agree(found: actions.Matches) -> bool:
        if not json:
            view.show_list(found.letters, matched=found.matched, in_queue=found.in_queue, console=stdout())
        return yes or await o.confirmed(f"Permanently delete {len(found.letters)} dead letters?", err=json)

    dropped = _run(actions.drop(url, selected, limit, agree))
    if json:
        _print_json({"dropped": [letter.document() for letter in dropped]})
    else:
        typer.echo(f"{len(dropped)} dropped")
    raise typer.Exit(ExitCode.DONE if dropped else ExitCode.FAILED)


@app.command()
def explain(  # noqa: PLR0913 - a command's options
    job: o.Job,
    *,
    version: o.TryVersion = None,
    timeout: o.TimeLimit = 60.0,
    url: o.Url = o.DEFAULT_URL,
    tracking_uri: o.TrackingUri = o.DEFAULT_TRACKING_URI,
    name: o.Name = o.DEFAULT_NAME,
    json: o.AsJson = False,
) -> None:
    """Rerun a failed job locally, step by step in a child process, and show where it fails."""
    try:
        registry = Registry(tracking_uri, name)
    except CaptureError as error:
        raise error_exit("dead", error, ExitCode.USAGE) from None
    letter, body = _letters_of(job, url)[-1]
    explanation = dead_explain.explain(letter, body, registry, version, timeout)
    if json:
        _print_json(explanation.document())
    else:
        dead_explain.show(explanation, stdout())
    if explanation.undecided:
        raise typer.Exit(ExitCode.UNREACHABLE if isinstance(explanation.missing, Unavailable) else ExitCode.FAILED)


def _run[ResultT](action: Coroutine[Any, Any, ResultT]) -> ResultT:
    silence_amqp()
    try:
        return asyncio.run(action)
    except (CaptureError, ValueError) as error:
        raise error_exit("dead", error, ExitCode.USAGE) from None
    except (BrokerUnreachable, HeimdallError, AMQPError) as error:
        raise error_exit("dead", error, ExitCode.UNREACHABLE) from None


def _letters_of(job: str, url: str) -> list[tuple[Letter, bytes]]:
    """Return a job's dead letters with their bodies. Exit with an error if there are none."""
    letters = _run(actions.find_bodies(url, job))
    if not letters:
        raise error_exit("dead", f"there is no dead letter with the job id {job}", ExitCode.FAILED)
    _warn_of_newer([letter for letter, _ in letters])
    return letters


def _checked(selected: Selection, url: str) -> Selection:
    """Check the filter's error codes and reasons for typos, and return the filter.

    One is rejected if this release does not know it and no dead letter has it, as that of a newer worker may.
    """
    if codes := selected.codes.difference(CODES):
        codes -= {letter.code for letter in _found(Selection(codes=codes), url)}
    if reasons := selected.reasons.difference(Reason):
        reasons -= {letter.problem_reason for letter in _found(Selection(reasons=reasons), url)}
    if codes:
        code = min(codes)
        advice = f"It is a reason: give --reason {code}" if code in Reason else f"The codes are {', '.join(CODES)}"
        raise typer.BadParameter(f"no dead letter has the code {code!r:.40}. {advice}", param_hint="--code")
    if reasons:
        message = f"no dead letter has the reason {min(reasons)!r:.40}. The reasons are {', '.join(Reason)}"
        raise typer.BadParameter(message, param_hint="--reason")
    return selected


def _found(selection: Selection, url: str) -> Sequence[Letter]:
    """Return the selected dead letters, or none if the broker does not answer."""
    silence_amqp()
    with suppress(HeimdallError, AMQPError):
        return asyncio.run(actions.find(url, selection, MAX_LETTERS)).letters
    return ()


def _warn_of_newer(letters: Sequence[Letter]) -> None:
    if newer := [letter.diagnostics_version for letter in letters if letter.is_newer]:
        typer.echo(
            f"heimdall dead: a newer worker wrote diagnostics of version {max(newer)}, but this release knows only "
            f"version {DIAGNOSTICS_VERSION}, so they are shown uninterpreted. Upgrade Heimdall.",
            err=True,
        )


def _print_json(document: dict[str, Any]) -> None:
    typer.echo(orjson.dumps(document, default=str).decode())


def _write(where: str, body: bytes) -> None:
    if where == "-":
        typer.echo(body, nl=False)
        return
    try:
        file = Path(where)
        if file.is_file() and file.stat().st_size and file.read_bytes() != body:  # Nothing marks an earlier output.
            raise error_exit("dead", f"--body {where}: the file exists: choose another name", ExitCode.USAGE)
        write_whole(file, body)
    except OSError as error:
        raise error_exit("dead", f"{where}: {error.strerror}", ExitCode.USAGE) from None
