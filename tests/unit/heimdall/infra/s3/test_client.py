"""Tests that the S3 client follows boto3's settings, and of what it says when a request fails."""

import asyncio
import json
import os
import ssl
import subprocess
import sys
from contextlib import asynccontextmanager, nullcontext
from datetime import UTC, datetime, timedelta

import pytest
import trustme

from heimdall.infra.s3.access import find_access
from heimdall.infra.s3.blocking import BlockingS3Client
from heimdall.infra.s3.client import S3Client
from heimdall.infra.s3.failures import S3Error
from heimdall_apps.stack.ports import PortLease
from tests.support.object_store import LOGIN, object_store
from tests.support.scripted_store import Reply, scripted_store, use_only
from tests.support.waiting import until

URL = "s3://jobs/iq/x"
BODY = b"samples"


@pytest.fixture
def store(monkeypatch, tmp_path):
    """Run a store with one object, and point the environment at it."""
    monkeypatch.setattr("heimdall.infra.s3.client._PAUSES_S", ())
    with scripted_store() as it:
        it.objects[URL] = BODY
        use_only(monkeypatch, tmp_path, it.env)
        yield it


@pytest.fixture
async def client():
    """Create a client, and close it at the end."""
    async with closed(S3Client()) as it:
        yield it


@asynccontextmanager
async def closed(client):
    """Close a client at the end of the block."""
    try:
        yield client
    finally:
        await client.close()


async def read(url=URL, client=None, **options):
    """Return an object's content, through a new client unless one is given."""
    async with closed(S3Client(**options)) as new:
        return bytes(await (await (client or new).open(url)).read())


def signer(request):
    """Return the access key and the region of a request's signature."""
    key, _, region, *_ = request.headers["Authorization"].partition("Credential=")[2].split("/")
    return key, region


@pytest.mark.parametrize("key", ["a b+c", "a%20b", "a%2Fb", "%2e%2e/x", "a#b?c[d]", "é:*~", "a\\..\\b"])
async def test_keys_are_used_exactly_as_written(store, client, key):
    """Writing and reading take one request each."""
    await client.put(f"s3://jobs/{key}", BODY)
    assert store.objects[f"s3://jobs/{key}"] == await read(f"s3://jobs/{key}", client) == BODY
    assert [request.method for request in store.requests] == ["PUT", "GET"]


async def test_connections_are_kept(store, client):
    """A series of requests shares one connection, also after a refusal."""
    for _ in range(3):
        await read(client=client)
        with pytest.raises(S3Error, match="NoSuchKey"):
            await read("s3://jobs/missing", client)
    assert len({request.port for request in store.requests}) == 1


async def test_login_in_the_endpoint_is_ignored_as_in_boto3(store, monkeypatch):
    """The request is signed with the usual keys."""
    monkeypatch.setenv("AWS_ENDPOINT_URL_S3", store.url.replace("//", "//user:secret@"))
    assert await read() == BODY
    assert signer(store.requests[0])[0] == store.env["AWS_ACCESS_KEY_ID"]


async def test_profile_gives_credentials_region_and_endpoint(store, monkeypatch, tmp_path):
    """No variable but AWS_PROFILE is needed."""
    (tmp_path / "config").write_text(f"[profile site]\nregion = eu-north-1\nendpoint_url = {store.url}\n")
    (tmp_path / "credentials").write_text(
        "[site]\naws_access_key_id=mine\naws_secret_access_key=s\naws_session_token=t"
    )
    use_only(monkeypatch, tmp_path, {"AWS_PROFILE": "site"})
    assert await read() == BODY
    (request,) = store.requests
    assert (signer(request), request.headers["x-amz-security-token"]) == (("mine", "eu-north-1"), "t")


async def test_credential_process_is_run_again_when_its_credentials_expire(store, client, monkeypatch, tmp_path):
    """A client that lives longer than its first credentials goes on with new ones."""

    def issue(key):
        expiry = (datetime.now(UTC) + timedelta(minutes=5)).isoformat()
        issued = {"Version": 1, "AccessKeyId": key, "SecretAccessKey": "s", "Expiration": expiry}
        (tmp_path / "issued").write_text(json.dumps(issued))

    async def signs_with(key):
        await read(client=client)
        return signer(store.requests[-1])[0] == key

    (tmp_path / "config").write_text(f"[default]\ncredential_process = cat {tmp_path / 'issued'}\n")
    use_only(monkeypatch, tmp_path, {"AWS_ENDPOINT_URL": store.url})
    issue("first")
    assert await signs_with("first")
    issue("second")
    await until(lambda: signs_with("second"))


async def test_slow_renewal_holds_up_no_request(store, client, monkeypatch, tmp_path):
    """The old credentials serve while they are valid. Here the renewal hangs until the test ends it."""
    expiry = (datetime.now(UTC) + timedelta(minutes=14)).isoformat()
    issued = json.dumps({"Version": 1, "AccessKeyId": "old", "SecretAccessKey": "s", "Expiration": expiry})
    source = tmp_path / "issued"
    source.write_text(issued)
    (tmp_path / "config").write_text(f"[default]\ncredential_process = cat {source}\n")
    use_only(monkeypatch, tmp_path, {"AWS_ENDPOINT_URL": store.url})
    await client.prepare(URL)
    source.unlink()
    os.mkfifo(source)
    try:
        assert [await asyncio.wait_for(read(client=client), 60) for _ in range(5)] == [BODY] * 5
    finally:
        await asyncio.to_thread(source.write_text, issued)
        source.unlink()


@pytest.mark.parametrize(("host", "is_proxied"), [("localhost", False), ("127.0.0.1", False), ("localhost", True)])
async def test_redirect_is_not_followed(store, host, is_proxied, monkeypatch):
    """Another host or port would get the session token, and could serve what the allow-list forbids."""
    if is_proxied:
        monkeypatch.setenv("HTTP_PROXY", store.url)
    with scripted_store() as other:
        location = f"http://{host}:{other.server_port}/jobs/elsewhere"
        store.script = lambda reply: reply.answer(307, b"", {"Location": location})
        with pytest.raises(S3Error, match="redirects the request"):
            await read()
    assert other.requests == []
    assert not any("elsewhere" in request.target for request in store.requests)


@pytest.mark.parametrize(
    "headers",
    [
        {"Content-Disposition": "Forlì"},
        {"x-amz-meta-site": "Forlì".encode().decode("latin-1")},
        {"Last-Modified": "2020-01-01"},
        {"Content-Encoding": "gzip"},
        {"x-amz-meta-notes": 9000 * "x"},
    ],
)
async def test_object_is_read_as_stored_whatever_its_headers(store, headers):
    """boto3 reads all of these."""
    store.script = lambda reply: reply.answer(200, BODY, headers)
    assert await read() == BODY


async def test_directory_bucket_is_read_with_the_keys_of_its_session(store):
    """S3 Express issues them for each bucket."""
    url, expiry = "s3://jobs--eus1-az1--x-s3/x", (datetime.now(UTC) + timedelta(minutes=5)).isoformat()
    keys = {"AccessKeyId": "issued", "SecretAccessKey": "s", "SessionToken": "t", "Expiration": expiry}
    session = "".join(f"<{name}>{value}</{name}>" for name, value in keys.items())
    store.claim(url, BODY, Reply.usual)
    store.script = lambda reply: reply.answer(200, f"<Result><Credentials>{session}</Credentials></Result>".encode())
    assert await read(url) == BODY
    request = store.requests[-1]
    assert (signer(request)[0], request.headers["x-amz-s3session-token"]) == ("issued", "t")
    assert "/s3express/" in request.headers["Authorization"]


async def test_output_of_a_failing_credential_process_stays_private(store, monkeypatch, tmp_path):
    """The operator can read it, but it is not in the message that publishers get."""
    (tmp_path / "config").write_text(f"[default]\ncredential_process = {sys.executable} -c 'exit(\"vault.inner\")'\n")
    use_only(monkeypatch, tmp_path, {"AWS_ENDPOINT_URL": store.url})
    with pytest.raises(S3Error, match="CredentialRetrievalError") as raised:
        await read()
    assert ("vault.inner" in str(raised.value), "vault.inner" in raised.value.in_full) == (False, True)


@pytest.mark.slow
async def test_role_is_assumed(store, monkeypatch, tmp_path):
    """Requests are signed with the role's temporary key, and not with that of the source profile."""
    role = "role_arn = arn:aws:iam::123456789012:role/reader\nsource_profile = own\nregion = eu-south-1\n"
    (tmp_path / "config").write_text(f"[default]\n{role}")
    (tmp_path / "credentials").write_text("[own]\naws_access_key_id = test\naws_secret_access_key = test\n")
    with object_store(tmp_path) as tokens:
        use_only(monkeypatch, tmp_path, {"AWS_ENDPOINT_URL": tokens.url, "AWS_ENDPOINT_URL_S3": store.url})
        assert await read() == BODY
    assert signer(store.requests[0])[0].startswith("ASIA")


@pytest.mark.parametrize(
    ("env", "config", "endpoint"),
    [
        ({}, "", "https://jobs.s3.eu-south-1.amazonaws.com"),
        ({"AWS_USE_DUALSTACK_ENDPOINT": "true"}, "", "https://jobs.s3.dualstack.eu-south-1.amazonaws.com"),
        ({"AWS_ENDPOINT_URL": "https://s3.test/base/"}, "", "https://s3.test/base/jobs"),
        ({"AWS_ENDPOINT_URL_S3": "https://s3.test"}, "s3 =\n  addressing_style = virtual", "https://jobs.s3.test"),
    ],
)
def test_bucket_has_the_address_that_boto3_would_use(env, config, endpoint, monkeypatch, tmp_path):
    """No request is sent to find it."""
    (tmp_path / "config").write_text(f"[default]\n{config}\n")
    use_only(monkeypatch, tmp_path, LOGIN | env)
    assert str(find_access("jobs").url) == endpoint


@pytest.mark.parametrize("status", [301, 400])
async def test_bucket_in_another_region_is_found(store, client, status):
    """The region is learnt once, from the reply or by asking. Reads and writes both follow it."""

    def only_in_the_north(reply):
        if signer(store.requests[-1])[1] == "eu-north-1":
            reply.usual()
        elif status == 301:
            reply.answer(301, b"", {"x-amz-bucket-region": "eu-north-1"})
        else:
            reply.refuse(400, "AuthorizationHeaderMalformed", "<Region>eu-north-1</Region>")

    store.script = only_in_the_north
    assert await read(client=client) == BODY
    store.requests.clear()
    assert (await read(client=client), len(store.requests)) == (BODY, 1)
    BlockingS3Client().put("s3://jobs/new", BODY)
    assert store.objects["s3://jobs/new"] == BODY


@pytest.mark.parametrize(
    ("variables", "is_proxied"),
    [
        ({"HTTP_PROXY": "{proxy}"}, True),
        ({"http_proxy": "127.0.0.1:{proxy_port}"}, True),
        ({"HTTP_PROXY": "{proxy}", "NO_PROXY": "127.0.0.1:{port}"}, False),
        ({"HTTPS_PROXY": "{proxy}"}, False),
        ({"ALL_PROXY": "{proxy}"}, False),
    ],
)
async def test_proxy_is_used_if_boto3_would_use_it(store, variables, is_proxied, monkeypatch):
    """A proxy is asked for the whole URL, and the store itself only for the path."""
    with scripted_store() as proxy:
        proxy.objects[URL] = BODY
        for name, text in variables.items():
            monkeypatch.setenv(name, text.format(proxy=proxy.url, proxy_port=proxy.server_port, port=store.server_port))
        assert await read() == BODY
    targets = [[request.target for request in each.requests] for each in (proxy, store)]
    assert targets == ([[f"{store.url}/jobs/iq/x"], []] if is_proxied else [[], ["/jobs/iq/x"]])


@pytest.fixture
def secured(monkeypatch, tmp_path):
    """Run a store whose certificate is signed by the authority in `ca.pem`."""
    authority, context = trustme.CA(), ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    authority.issue_cert("127.0.0.1").configure_cert(context)
    with scripted_store(context) as it:
        it.objects[URL] = BODY
        use_only(monkeypatch, tmp_path, it.env)
        yield it


@pytest.mark.parametrize("setting", ["AWS_CA_BUNDLE", "REQUESTS_CA_BUNDLE", "ca_bundle"])
async def test_private_authority_is_trusted_once_it_is_named(secured, setting, monkeypatch, tmp_path):
    """Until then, the error says how to name it."""
    with pytest.raises(S3Error, match=r"unknown authority.*AWS_CA_BUNDLE"):
        await read()
    if setting.isupper():
        monkeypatch.setenv(setting, str(tmp_path / "ca.pem"))
    else:
        (tmp_path / "config").write_text(f"[default]\nca_bundle = {tmp_path / 'ca.pem'}\n")
    assert await read() == BODY


async def test_self_signed_certificate_is_trusted_once_it_is_named(monkeypatch, tmp_path):
    """This is what `openssl req -x509` makes by default: an authority's certificate, without a key usage."""
    files, name = ["-keyout", tmp_path / "key.pem", "-out", tmp_path / "own.pem"], "subjectAltName=IP:127.0.0.1"
    request = ["openssl", "req", "-x509", "-newkey", "ed25519", "-nodes", "-subj", "/CN=store", "-addext", name]
    await asyncio.to_thread(subprocess.run, [*request, *files], check=True, capture_output=True)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(tmp_path / "own.pem", tmp_path / "key.pem")
    with scripted_store(context) as store:
        store.objects[URL] = BODY
        use_only(monkeypatch, tmp_path, store.env | {"AWS_CA_BUNDLE": tmp_path / "own.pem"})
        assert await read() == BODY


async def test_certificate_for_another_name_is_refused(secured, monkeypatch, tmp_path):
    """Its authority is trusted."""
    monkeypatch.setenv("AWS_CA_BUNDLE", str(tmp_path / "ca.pem"))
    monkeypatch.setenv("AWS_ENDPOINT_URL_S3", f"https://localhost:{secured.server_port}")
    with pytest.raises(S3Error, match=r"^its certificate is for another name$"):
        await read()


async def test_tls_passes_through_a_proxy(secured, monkeypatch, tmp_path):
    """The proxy sees only the store's address."""
    with scripted_store() as proxy:
        monkeypatch.setenv("HTTPS_PROXY", proxy.url)
        monkeypatch.setenv("AWS_CA_BUNDLE", str(tmp_path / "ca.pem"))
        assert await read() == BODY
    assert [request.method for request in proxy.requests] == ["CONNECT"]


@pytest.mark.parametrize(("setting", "is_sent"), [("when_required", False), ("WHEN_SUPPORTED", True), ("", False)])
def test_checksum_is_sent_only_if_asked_for(store, setting, is_sent, monkeypatch):
    """Some stores refuse checksums."""
    if setting:
        monkeypatch.setenv("AWS_REQUEST_CHECKSUM_CALCULATION", setting)
    BlockingS3Client().put(URL, BODY)
    assert ("x-amz-checksum-sha256" in store.requests[0].headers) == is_sent


def without_length(reply):
    """Answer in chunks."""
    reply.wfile.write(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nx\r\n0\r\n\r\n")


def broken_off(reply):
    """Close the connection in the middle of the content."""
    reply.begin(200, 100)
    reply.close_connection = True


@pytest.mark.parametrize(
    ("script", "message", "code"),
    [
        (lambda reply: reply.refuse(404, "NoSuchKey"), "HTTP 404 NoSuchKey$", "NoSuchKey"),
        (lambda reply: reply.refuse(403, "InvalidToken", "<Token-0>secret</Token-0>"), "HTTP 403", "InvalidToken"),
        (lambda reply: reply.refuse(503, "SlowDown"), "HTTP 503 SlowDown$", "SlowDown"),
        (lambda reply: reply.answer(404, b"<html>secret</html>"), "HTTP 404 without an S3 error code", None),
        (without_length, "no Content-Length", None),
        (broken_off, "the connection failed", None),
        (Reply.stall, "did not answer in time", None),
    ],
)
async def test_failure_names_its_cause_but_quotes_no_reply(store, script, message, code):
    """A reply may repeat keys and tokens."""
    store.script = script
    with pytest.raises(S3Error, match=message) as raised:
        await read(patience_s=0.2 if script is Reply.stall else 60)
    assert (raised.value.code, "secret" in raised.value.in_full) == (code, False)


async def test_store_that_is_down_refuses_the_connection(store, monkeypatch):
    """The message does not reveal the store's address."""
    with PortLease.take() as unused:
        monkeypatch.setenv("AWS_ENDPOINT_URL_S3", f"http://127.0.0.1:{unused.port}")
        with pytest.raises(S3Error, match=r"^the connection was refused$"):
            await read()


async def test_passing_fault_is_retried(store, monkeypatch):
    """One throttled request costs no job."""
    monkeypatch.setattr("heimdall.infra.s3.client._PAUSES_S", (0,))
    store.script = lambda reply: reply.refuse(503, "SlowDown") if len(store.requests) == 1 else reply.usual()
    assert await read() == BODY


@pytest.mark.parametrize(("size", "is_read"), [(len(BODY), True), (1, False)])
async def test_reply_that_breaks_off_is_requested_again_unless_its_size_changes(store, size, is_read):
    """The caller has reserved memory for the first size."""

    def at_first_broken(reply):
        if len(store.requests) > 1:
            reply.usual()
        else:
            reply.begin(200, size)
            reply.close_connection = True

    store.script = at_first_broken
    with nullcontext() if is_read else pytest.raises(S3Error, match="the connection failed"):
        assert await read() == BODY


def test_listing_that_repeats_its_page_is_an_error(store):
    """It would otherwise go on for ever."""
    page = b"<ListBucketResult><NextContinuationToken>next</NextContinuationToken></ListBucketResult>"
    store.script = lambda reply: reply.answer(200, page)
    with pytest.raises(S3Error, match="repeats a page"):
        list(BlockingS3Client().objects("s3://jobs"))


async def test_closing_an_unread_object_ends_its_transfer(store, client):
    """The store sees the connection end."""
    store.script = Reply.stall
    (await client.open(URL)).close()
    await until(lambda: store.hung_up == [URL])


def test_blocking_client_works_in_a_forked_child_and_ends_quietly(store):
    """A fork copies no threads, and an unclosed session would be reported at the exit."""
    program = f"""
import os
from heimdall.infra.s3.blocking import BlockingS3Client
client = BlockingS3Client()
client.get_all([{URL!r}])
is_parent = os.fork() and os.wait()
print(bytes(*client.get_all([{URL!r}])).decode())
"""
    command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", program]
    done = subprocess.run(command, capture_output=True, check=True, timeout=120)
    assert (done.stdout.split(), done.stderr) == ([BODY, BODY], b"")
