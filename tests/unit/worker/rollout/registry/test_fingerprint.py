import json
import os
import socket
import sqlite3
import ssl
import threading
from contextlib import closing

import pytest
import trustme
from aiohttp import web
from aiohttp.test_utils import TestServer

from worker.rollout.registry import fingerprint
from worker.rollout.registry.fingerprint import registry_fingerprint

PATIENCE_S = 60.0


class Server:
    """A fake of MLflow's REST API for registered models and their versions."""

    def __init__(self):
        self.model = {"registered_model": {"name": "m", "aliases": [{"alias": "production", "version": "1"}]}}
        self.versions = {"model_versions": [{"name": "m", "version": "1"}]}
        self.seen = []
        app = web.Application()
        app.router.add_get("/mlflow/api/2.0/mlflow/registered-models/get", self.answer)
        app.router.add_get("/mlflow/api/2.0/mlflow/model-versions/search", self.answer)
        self.http = TestServer(app)

    async def answer(self, request):
        """Record the request's headers, and return the model or its versions."""
        self.seen.append(request.headers)
        return web.Response(body=json.dumps(self.model if "name" in request.query else self.versions))


@pytest.fixture
async def server():
    """Run a fake MLflow server under the path `/mlflow`."""
    it = Server()
    async with it.http:
        yield it


async def read_fingerprint(server):
    """Return the registry fingerprint of the fake server's model."""
    return await fingerprint._of_server(str(server.http.make_url("/mlflow")), "m")


async def test_server_fingerprint_changes_only_when_the_registry_changes(server):
    """The fingerprint is stable between reads, and changes with any model or version tag."""
    before = await read_fingerprint(server)
    assert before is not None
    assert await read_fingerprint(server) == before
    server.model["registered_model"]["tags"] = [{"key": "heimdall.paused", "value": "me"}]
    paused = await read_fingerprint(server)
    server.versions["model_versions"][0]["tags"] = [{"key": "heimdall.canary_weight", "value": "5"}]
    assert len({before, paused, await read_fingerprint(server)}) == 3


async def test_incomplete_server_response_gives_no_fingerprint(server):
    """Pagination, an HTTP error or an unreachable server gives None, which forces a full registry read."""
    server.versions["next_page_token"] = "more"
    assert await read_fingerprint(server) is None
    assert await fingerprint._of_server(str(server.http.make_url("/elsewhere")), "m") is None
    address = str(server.http.make_url("/mlflow"))
    await server.http.close()
    assert await fingerprint._of_server(address, "m") is None


@pytest.mark.parametrize(
    ("login", "header"),
    [
        ({}, None),
        ({"USERNAME": "me", "PASSWORD": "pässword"}, "Basic bWU6cMOkc3N3b3Jk"),
        ({"TOKEN": "abc"}, "Bearer abc"),
    ],
)
async def test_fingerprint_request_uses_the_mlflow_credentials(server, monkeypatch, login, header):
    """Credentials are taken from MLflow's standard environment variables."""
    for name in ("USERNAME", "PASSWORD", "TOKEN"):
        monkeypatch.delenv(f"MLFLOW_TRACKING_{name}", raising=False)
    for name, value in login.items():
        monkeypatch.setenv(f"MLFLOW_TRACKING_{name}", value)
    await read_fingerprint(server)
    assert [seen.get("Authorization") for seen in server.seen] == [header, header]


async def test_fingerprint_request_uses_the_mlflow_workspace(server, monkeypatch):
    """The fingerprint is read from the configured MLflow workspace.

    Otherwise it could describe a model of the same name in the default workspace, and changes would go unnoticed.
    """
    monkeypatch.setenv("MLFLOW_WORKSPACE", "radio")
    await read_fingerprint(server)
    assert [seen.get("X-MLFLOW-WORKSPACE") for seen in server.seen] == ["radio", "radio"]


def test_hanging_dns_lookup_does_not_block(monkeypatch):
    """A DNS lookup that hangs delays neither a registry poll nor the process's exit."""
    answers, resolvers = threading.Event(), []

    def getaddrinfo(*_, **__):
        resolvers.append(threading.current_thread())
        answers.wait(PATIENCE_S)
        raise socket.gaierror("Temporary failure in name resolution")

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    monkeypatch.setattr(fingerprint, "FINGERPRINT_S", 0.1)
    assert registry_fingerprint("http://mlflow:5000", "m") is None
    (resolver,) = resolvers
    assert resolver.is_alive()
    assert resolver.daemon
    answers.set()
    resolver.join(PATIENCE_S)


@pytest.mark.parametrize("mode", ["DELETE", "WAL"])
def test_sqlite_fingerprint_changes_with_each_transaction(tmp_path, mode):
    """Rapid successive commits are all detected, in both DELETE and WAL journal mode."""
    uri = f"sqlite:///{tmp_path}/mlflow.db"
    with closing(sqlite3.connect(tmp_path / "mlflow.db")) as database:
        database.execute(f"PRAGMA journal_mode={mode}")
        database.execute("CREATE TABLE tags (value)")
        database.commit()
        found = [registry_fingerprint(uri, "m")]
        for number in range(20):
            database.execute("INSERT INTO tags VALUES (?)", (number,))
            database.commit()
            found.append(registry_fingerprint(uri, "m"))
            assert registry_fingerprint(uri, "m") == found[-1]
    assert None not in found
    assert len(set(found)) == len(found)


def test_sqlite_fingerprint_detects_in_place_wal_writes(tmp_path):
    """Commits are detected even if the WAL's size, header and mtime are unchanged, also via a symlink."""
    file, link = tmp_path / "mlflow.db", tmp_path / "link.db"
    link.symlink_to(file)
    with closing(sqlite3.connect(file)) as database:
        database.execute("PRAGMA journal_mode=WAL")
        database.execute("CREATE TABLE tags (value)")
        for number in range(20):
            database.execute("INSERT INTO tags VALUES (?)", (number,))
            database.commit()
        database.execute("PRAGMA wal_checkpoint(RESTART)")
        found = []
        for number in range(10):
            database.execute("UPDATE tags SET value = ?", (number,))
            database.commit()
            for journal in (file, file.with_name("mlflow.db-wal")):
                os.utime(journal, (0, 0))
            found.append(registry_fingerprint(f"sqlite:///{link}", "m"))
            assert registry_fingerprint(f"sqlite:///{file}", "m") == found[-1]
    assert len(set(found)) == len(found)


@pytest.mark.parametrize(
    "uri", ["postgresql://db/mlflow", "file:///mlruns", "http://127.0.0.1:{port}", "sqlite:///nowhere.db"]
)
def test_unsupported_or_unreachable_registry_has_no_fingerprint(uri):
    """Without a fingerprint, the registry is read through MLflow's client at every poll."""
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        assert registry_fingerprint(uri.format(port=unused.getsockname()[1]), "m") is None


@pytest.fixture
async def private_server(tmp_path, monkeypatch):
    """Run the fake server with a private authority's certificate. It demands a client's certificate of that one."""
    authority, context = trustme.CA(), ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    authority.issue_cert("127.0.0.1").configure_cert(context)
    authority.configure_trust(context)
    context.verify_mode = ssl.CERT_REQUIRED
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    trustme.CA().cert_pem.write_to_path(tmp_path / "other.pem")
    authority.issue_cert("worker").private_key_and_cert_chain_pem.write_to_path(tmp_path / "client.pem")
    for name in ("REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.chdir(tmp_path)
    it = Server()
    await it.http.start_server(ssl=context)
    yield it
    await it.http.close()


@pytest.mark.parametrize(
    ("variables", "works"),
    [
        ({}, False),
        ({"MLFLOW_TRACKING_SERVER_CERT_PATH": "ca.pem", "REQUESTS_CA_BUNDLE": "other.pem"}, True),
        ({"REQUESTS_CA_BUNDLE": "ca.pem"}, True),
        ({"CURL_CA_BUNDLE": "ca.pem"}, True),
        ({"MLFLOW_TRACKING_INSECURE_TLS": "true"}, True),
        ({"REQUESTS_CA_BUNDLE": "other.pem"}, False),
        ({"REQUESTS_CA_BUNDLE": "absent.pem"}, False),
        ({"REQUESTS_CA_BUNDLE": "ca.pem", "MLFLOW_TRACKING_CLIENT_CERT_PATH": ""}, False),
    ],
)
async def test_certificates_are_taken_from_the_variables_of_mlflows_client(
    private_server, monkeypatch, variables, works
):
    """The check for changes trusts what that client trusts, and no more."""
    for name, value in ({"MLFLOW_TRACKING_CLIENT_CERT_PATH": "client.pem"} | variables).items():
        monkeypatch.setenv(name, value)
    assert (await read_fingerprint(private_server) is not None) is works
