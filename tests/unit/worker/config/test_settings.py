import os
import re
import shlex
import sys

import pytest
from pydantic import ValidationError

from deploy.local import apt
from heimdall_apps.stack import broker, store
from tests.chaos import injection
from worker.config import ENV_PREFIX, Settings, aliases, ignored_variables, refusals, unknown_variables
from worker.config.settings import _refusal

SECRET = "hunter2"


@pytest.fixture(autouse=True)
def _clean_environment(monkeypatch):
    """Remove the machine's settings from the environment."""
    for name in list(os.environ):
        if name.startswith((ENV_PREFIX, *aliases.DIRECT, "MLFLOW_MODEL_STAGE", "RABBITMQ_", "REDIS_")):
            monkeypatch.delenv(name)


def refusal(**changes):
    """Return the validation error that these settings raise."""
    with pytest.raises(ValidationError) as caught:
        Settings(**changes)
    return caught.value


def test_default_settings_are_consistent():
    """A worker starts without any settings."""
    settings = Settings()
    assert settings.prefetch_count >= 4 * settings.max_batch_size
    assert settings.prefetch_count * settings.max_body_bytes <= settings.memory_budget_bytes
    assert settings.instance
    assert settings.control_users == ("operator",)


def test_every_setting_has_a_description():
    """The documentation is generated from the descriptions of the fields."""
    assert all(field.description for field in Settings.model_fields.values())


def test_trailing_whitespace_is_stripped_from_urls_and_passwords(monkeypatch):
    """Trailing whitespace is stripped from URL and password settings.

    Trailing whitespace would select a different SQLite file or RabbitMQ virtual host.
    """
    monkeypatch.setenv("HEIMDALL_AMQP_URL", "amqp://broker/ ")
    monkeypatch.setenv("HEIMDALL_MLFLOW_TRACKING_URI", "sqlite:////mlflow.db \n")
    monkeypatch.setenv("REDIS_HOST", "redis")
    monkeypatch.setenv("REDIS_PASSWORD", f"{SECRET}\n")
    settings = Settings()
    assert settings.amqp_url.get_secret_value() == "amqp://broker/"
    assert settings.mlflow_tracking_uri.get_secret_value() == "sqlite:////mlflow.db"
    assert settings.redis_url.get_secret_value() == f"redis://:{SECRET}@redis/0"


def test_settings_come_from_the_environment(monkeypatch):
    """Each field is read from its upper-case, prefixed variable and converted to its type."""
    values = {
        "MAX_BATCH_SIZE": "8",
        "EAGER": "false",
        "CONTROL_USERS": " alice , bob,",
        "PROVIDERS": "CUDAExecutionProvider,CPUExecutionProvider",
        "AMQP_URL": f"amqps://u:{SECRET}@broker/",
        "ROUTING_KEY": "localize.vhf",
        "HTTP_PORT": "0",
    }
    for name, value in values.items():
        monkeypatch.setenv(ENV_PREFIX + name, value)
    settings = Settings()
    assert settings.max_batch_size == 8
    assert settings.eager is False
    assert settings.control_users == ("alice", "bob")
    assert settings.providers == ("CUDAExecutionProvider", "CPUExecutionProvider")
    assert settings.amqp_url.get_secret_value() == f"amqps://u:{SECRET}@broker/"
    assert settings.routing_key == "localize.vhf"
    assert settings.http_port == 0


def test_control_users_may_be_empty(monkeypatch):
    """An empty list of users is valid."""
    monkeypatch.setenv(ENV_PREFIX + "CONTROL_USERS", "")
    assert Settings().control_users == ()


@pytest.mark.parametrize("value", ["", " \n"])
def test_blank_state_directory_means_unset(monkeypatch, value):
    """Containers often set empty variables, which must not select the current directory."""
    monkeypatch.setenv(ENV_PREFIX + "STATE_DIR", value)
    assert Settings().state_dir is None


@pytest.mark.parametrize(
    ("changes", "field"),
    [
        ({"amqp_url": "http://broker"}, "amqp_url"),
        ({"redis_url": "http://redis"}, "redis_url"),
        ({"model_name": "a/b"}, "model_name"),
        ({"instance": "a b"}, "instance"),
        ({"instance": "#"}, "instance"),
        ({"routing_key": "other"}, "routing_key"),
        ({"routing_key": "localize.*"}, "routing_key"),
        ({"queue": "amq.gen-x"}, "queue"),
        ({"queue_max_bytes": 5}, "queue_max_bytes"),
        ({"prefetch_count": 70_000}, "prefetch_count"),
        ({"max_batch_size": 0}, "max_batch_size"),
        ({"max_wait_ms": -1}, "max_wait_ms"),
        ({"grace_s": 5}, "grace_s"),
        ({"http_host": ""}, "http_host"),  # The library would take it for every address of the machine.
        ({"http_port": 65_536}, "http_port"),
        ({"log_level": "LOUD"}, "log_level"),
        ({"log_format": "xml"}, "log_format"),
        ({"intra_op_threads": 0}, "intra_op_threads"),
        ({"stale_after_s": 0}, "stale_after_s"),
    ],
)
def test_validation_error_names_the_invalid_setting(changes, field):
    """The start fails at once and names the setting."""
    assert refusal(**changes).errors()[0]["loc"] == (field,)


@pytest.mark.parametrize("url", ["redis://h/0", "rediss://h/0", "unix:///run/redis.sock"])
def test_redis_url_may_be_plain_tls_or_a_unix_socket(url):
    """The schemes `redis`, `rediss` and `unix` are accepted."""
    assert Settings(redis_url=url).redis_url.get_secret_value() == url


@pytest.mark.parametrize("url", ["redis://h", "redis://h/", "redis://h/12?client_name=w", "unix:///x.sock?db=2"])
def test_redis_database_number_is_optional(url):
    """A Redis URL needs no database number. Any form that the Redis client accepts is kept unchanged."""
    assert Settings(redis_url=url).redis_url.get_secret_value() == url


@pytest.mark.parametrize(
    ("url", "message"),
    [
        ("redis://h/abc", "must end in a database number"),
        ("redis://h/0/1", "must end in a database number"),
        ("redis://h/0?foo=bar", r"does not accept \(foo\)"),
        ("redis://h/?db=x", r"does not accept \(db\)"),
        ("redis://h/0?retry=x", r"does not accept \(retry\)"),
        ("redis://h/0?ssl_check_hostname=true", r"does not accept \(ssl_check_hostname\)"),
    ],
)
def test_unusable_redis_url_is_rejected(url, message):
    """A bad database or parameter fails at startup, instead of later or by silently using database 0."""
    (error,) = refusal(redis_url=url).errors()
    assert error["loc"] == ("redis_url",)
    assert re.search(message, error["msg"])


@pytest.mark.parametrize(
    "uri",
    [
        "http://mlflow:5000",
        "https://u:p@mlflow.example/path",
        "sqlite:////a folder/mlflow.db",
        "sqlite:///mlflow.db",
        "file:///mlruns",
    ],
)
def test_supported_registry_uris_are_accepted(uri):
    """The registry may be an HTTP server, a database or a folder."""
    assert Settings(mlflow_tracking_uri=uri).mlflow_tracking_uri.get_secret_value() == uri


@pytest.mark.parametrize(
    ("uri", "message"),
    [
        ("", "must be http://HOST"),
        (" ", "must be http://HOST"),
        ("foo://bar", "sqlite:///FILE"),
        ("mlflow:5000", "must be http://HOST"),
        ("mlflow", "must be http://HOST"),
        ("http://", "must be http://HOST"),
        ("sqlite://", "sqlite:///FILE"),
        ("databricks://profile", "has no aliases"),
        ("databricks-uc", "Unity Catalog"),
        (f"http://u:{SECRET}/rest@mlflow", "is not a valid URL"),
        (f"postgresql+nosuch://u:{SECRET}@h/db", "is not a database URL"),
    ],
)
def test_unsupported_registry_uri_is_rejected(uri, message):
    """An empty or unsupported registry URI is rejected at startup.

    An empty URI would create a database in the working directory, and an unsupported URI would be retried for ever.
    """
    (error,) = refusal(mlflow_tracking_uri=uri).errors()
    assert error["loc"] == ("mlflow_tracking_uri",)
    assert re.search(message, error["msg"])
    assert SECRET not in error["msg"]


def test_registry_database_without_its_driver_is_rejected(monkeypatch):
    """A missing database driver is reported at startup instead of as a traceback on first use."""
    monkeypatch.setitem(sys.modules, "pymysql", None)
    (error,) = refusal(mlflow_tracking_uri=f"mysql+pymysql://u:{SECRET}@h/db").errors()
    assert re.search("needs a driver that is not installed: .*pymysql", error["msg"])
    assert SECRET not in error["msg"]


def test_prefetch_must_cover_four_batches():
    """A prefetch count below four times the batch size is rejected.

    A smaller prefetch would leave pipeline stages idle. The error gives both numbers.
    """
    Settings(prefetch_count=128, max_batch_size=32)
    assert "HEIMDALL_PREFETCH_COUNT (127) must be at least 4 x HEIMDALL_MAX_BATCH_SIZE (32)" in str(
        refusal(prefetch_count=127, max_batch_size=32)
    )


def test_prefetched_jobs_must_fit_the_memory_budget():
    """The budget must hold the prefetched bodies and one decoded batch, to the byte."""
    fits = {"prefetch_count": 128, "max_body_bytes": 2**20, "memory_budget_bytes": 2**28}
    Settings(**fits)
    assert "but must be at least" in str(refusal(**fits | {"max_body_bytes": 2**20 + 1}))


@pytest.mark.parametrize(
    ("name", "known"),
    [
        ("HEIMDALL_PREFETCH", "HEIMDALL_PREFETCH_COUNT"),
        ("HEIMDALL_MLFLOW_URI", "HEIMDALL_MLFLOW_TRACKING_URI"),
        ("heimdall_batch_size", "HEIMDALL_MAX_BATCH_SIZE"),
        ("HEIMDALL_FAVOURITE_COLOUR", None),
    ],
)
def test_misspelt_environment_variable_is_reported_with_the_similar_setting_name(name, known):
    """The message suggests the setting with a similar name."""
    assert unknown_variables([name, "PATH", "HEIMDALL_AMQP_URL", "heimdall_eager"]) == {name: known}


def test_variables_of_test_tools_are_not_reported_as_unknown():
    """Environment variables set by tests, fault injection and local servers are not reported as unknown settings."""
    tools = [value for value in vars(injection).values() if isinstance(value, str) and value.startswith(ENV_PREFIX)]
    assert len(tools) == 7
    tools += [apt.MARK, broker.URL_VARIABLE, broker.MANAGEMENT_VARIABLE, store.URL_VARIABLE]
    assert unknown_variables(tools) == {}


def test_settings_are_immutable():
    """Settings are validated together, so they are immutable."""
    with pytest.raises(ValidationError):
        Settings().max_batch_size = 1


def test_url_passwords_are_not_shown():
    """Neither repr nor str nor JSON contains a password."""
    settings = Settings(amqp_url=f"amqp://u:{SECRET}@h/", redis_url=f"redis://:{SECRET}@h/")
    assert SECRET not in repr(settings) + str(settings) + settings.model_dump_json()


def test_the_registrys_password_is_not_shown():
    """A password in the URL of the MLflow registry is hidden when the settings are displayed."""
    settings = Settings(mlflow_tracking_uri=f"http://u:{SECRET}@mlflow:5000")
    assert SECRET not in repr(settings)


@pytest.mark.parametrize("changes", [{"amqp_url": f"http://:{SECRET}@h"}, {"redis_url": f"x://:{SECRET}@h"}])
def test_errors_do_not_show_urls(changes):
    """A rejected URL is left out of the error, because it may contain a password."""
    assert SECRET not in str(refusal(**changes))


def test_unprefixed_variables_are_used_as_fallbacks(monkeypatch):
    """Variables such as REDIS_HOST apply unless the matching HEIMDALL_ variable is set."""
    given = {
        "REDIS_HOST": "cache",
        "REDIS_PORT": "6380",
        "REDIS_PASSWORD": "a/b@c",
        "REDIS_DB": "3",
        "RABBITMQ_HOST": "::1",
        "RABBITMQ_USER": "u",
        "RABBITMQ_PASSWORD": "p:q",
        "RABBITMQ_VHOST": "a/b",
        "MLFLOW_TRACKING_URI": "http://mlflow:5000",
        "MLFLOW_MODEL_NAME": "net",
        "MLFLOW_MODEL_STAGE": "Production",
        "REDIS_CACHE_TTL_SECONDS": "7",
    }
    for name, value in given.items():
        monkeypatch.setenv(name, value)
    settings = Settings()
    assert settings.redis_url.get_secret_value() == "redis://:a%2Fb%40c@cache:6380/3"
    assert settings.amqp_url.get_secret_value() == "amqp://u:p%3Aq@[::1]/a%2Fb"
    assert settings.mlflow_tracking_uri.get_secret_value() == "http://mlflow:5000"
    assert (settings.model_name, settings.cache_ttl_s) == ("net", 7)
    for name, value in (("REDIS_URL", "redis://own/0"), ("MODEL_NAME", "own"), ("CACHE_TTL_S", "8")):
        monkeypatch.setenv(ENV_PREFIX + name, value)
    assert Settings().redis_url.get_secret_value() == "redis://own/0"
    assert (Settings().model_name, Settings().cache_ttl_s) == ("own", 8)


def test_kubernetes_service_address_in_redis_port_is_ignored(monkeypatch):
    """REDIS_PORT is ignored if it holds a Kubernetes service address instead of a port number.

    For a service named redis, Kubernetes sets REDIS_PORT to an address in every container.
    """
    monkeypatch.setenv("REDIS_PORT", "tcp://10.0.0.7:6379")
    assert Settings().redis_url == Settings.model_fields["redis_url"].default
    monkeypatch.setenv("REDIS_HOST", "redis")
    assert Settings().redis_url.get_secret_value() == "redis://redis/0"


@pytest.mark.parametrize(
    ("variables", "message"),
    [
        ({"REDIS_CACHE_TTL_SECONDS": "0"}, "REDIS_CACHE_TTL_SECONDS: Input should be greater"),
        ({"RABBITMQ_URL": "http://h"}, "RABBITMQ_URL: must start with amqp://"),
        ({"REDIS_HOST": "h", "REDIS_DB": "x"}, "REDIS_HOST, REDIS_DB: must end in a database number"),
        ({"RABBITMQ_URL": "amqp://h", "heimdall_amqp_url": "http://h"}, "HEIMDALL_AMQP_URL: must start with amqp://"),
        ({"HEIMDALL_PREFETCH_COUNT": "1"}, "HEIMDALL_PREFETCH_COUNT (1) must be at least"),
    ],
)
def test_error_names_the_variable_that_was_set(monkeypatch, variables, message):
    """The error uses the name that the operator set, even if it is a fallback variable."""
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    (explained,) = refusals(refusal())
    assert explained.startswith(message)


@pytest.mark.parametrize(("name", "value"), [("MLFLOW_MODEL_STAGE", "Staging"), ("RABBITMQ_PORT", "x")])
def test_invalid_fallback_variable_is_named_in_the_error(monkeypatch, name, value):
    """An unsupported stage or invalid port is rejected instead of being silently ignored."""
    monkeypatch.setenv("RABBITMQ_HOST", "h")
    monkeypatch.setenv(name, value)
    with pytest.raises(ValueError, match=name):
        Settings()


@pytest.mark.parametrize(("vhost", "path"), [("/prod", "%2Fprod"), ("prod", "prod"), ("/", "")])
def test_a_slash_is_part_of_a_virtual_hosts_name(monkeypatch, vhost, path):
    """`/prod` and `prod` are two virtual hosts; `/` is the default one."""
    monkeypatch.setenv("RABBITMQ_HOST", "h")
    monkeypatch.setenv("RABBITMQ_VHOST", vhost)
    assert Settings().amqp_url.get_secret_value() == f"amqp://h/{path}"


@pytest.mark.parametrize(
    ("name", "scheme"), [("amqp_url", "amqp"), ("redis_url", "redis"), ("mlflow_tracking_uri", "http")]
)
def test_unescaped_slash_in_a_password_is_rejected_without_showing_it(name, scheme):
    """A URL whose password contains an unescaped slash is rejected without showing the password.

    The password would be parsed as a port and a path, and would leak into logs and `/health/ready`.
    """
    (explained,) = refusals(refusal(**{name: f"{scheme}://me:12345/{SECRET}@h/"}))
    assert "percent-encoded" in explained
    assert not [part for part in ("12345", SECRET) if part in explained]


def test_file_path_in_a_url_query_parameter_may_contain_an_at_sign():
    """A certificate path may contain `@`, as the home directories of domain users do."""
    url = "amqps://host:5671/?cacertfile=/home/a@corp/ca.pem"
    assert Settings(amqp_url=url).amqp_url.get_secret_value() == url


def read_from(monkeypatch, line):
    """Set the environment variables in a string such as `A=1 B=2`, and return the resulting settings."""
    for assignment in line.split():
        monkeypatch.setenv(*assignment.split("="))
    return Settings()


@pytest.mark.parametrize(
    ("line", "eager"),
    [
        ("", True),
        ("HEIMDALL_MAX_WAIT_MS=5", False),
        ("heimdall_max_wait_ms=50", False),
        ("HEIMDALL_MAX_WAIT_MS=50 HEIMDALL_EAGER=true", True),
        ("HEIMDALL_EAGER=false", False),
    ],
)
def test_setting_max_wait_disables_eager_batching(monkeypatch, line, eager):
    """Any explicit HEIMDALL_MAX_WAIT_MS turns eager batching off, unless HEIMDALL_EAGER is also set."""
    assert read_from(monkeypatch, line).eager is eager


@pytest.mark.parametrize(
    ("ignored", "others", "effective_with"),
    [
        ("HEIMDALL_MAX_WAIT_MS=50", "HEIMDALL_EAGER=true", "HEIMDALL_EAGER=false"),
        ("HEIMDALL_MAX_WAIT_MS=50", "HEIMDALL_MAX_BATCH_SIZE=1", "HEIMDALL_MAX_BATCH_SIZE=2"),
        ("HEIMDALL_CACHE_TTL_S=5", "HEIMDALL_CACHE_ENABLED=false", "HEIMDALL_CACHE_ENABLED=true"),
        ("REDIS_CACHE_TTL_SECONDS=5", "HEIMDALL_CACHE_ENABLED=false", "HEIMDALL_CACHE_ENABLED=true"),
        (
            "HEIMDALL_CLAIM_IMMUTABLE_SOURCES=file:///iq",
            "",
            "HEIMDALL_CLAIM_SOURCES=file:///iq HEIMDALL_MAX_BATCH_SIZE=8",
        ),
        ("HEIMDALL_QUEUE_MAX_BYTES=9999999", "HEIMDALL_DECLARE_TOPOLOGY=false", "HEIMDALL_DECLARE_TOPOLOGY=true"),
        ("HEIMDALL_PROVIDER_FALLBACK=true", "", "HEIMDALL_PROVIDERS=CUDAExecutionProvider"),
        ('HEIMDALL_PROVIDER_OPTIONS={"CUDA":{}}', "", "HEIMDALL_PROVIDERS=CUDA"),
        ("REDIS_PASSWORD=secret", "", "REDIS_HOST=redis"),
        ("RABBITMQ_PASSWORD=secret", "", "HEIMDALL_AMQP_URL=amqp://rabbitmq/"),
    ],
)
def test_setting_that_has_no_effect_is_reported_with_the_reason(monkeypatch, ignored, others, effective_with):
    """A variable is reported as ignored only if it is set and another setting makes it ineffective."""
    assert ignored_variables(read_from(monkeypatch, others), os.environ) == {}
    ((variable, reason),) = ignored_variables(read_from(monkeypatch, ignored), os.environ).items()
    assert variable == ignored.partition("=")[0]
    assert reason.startswith(others.partition("=")[0])
    assert ignored_variables(read_from(monkeypatch, effective_with), os.environ) == {}


def test_provider_options_become_the_text_that_onnx_runtime_takes(monkeypatch):
    """Numbers, Booleans and nested JSON need no quotes of their own. An empty variable means no options."""
    given = '{"A": {"device_id": 1, "cache": true, "path": "/c", "nested": {"CPU": {"THREADS": "1"}}}}'
    monkeypatch.setenv("HEIMDALL_PROVIDER_OPTIONS", given)
    assert Settings().provider_options == {
        "A": {"device_id": "1", "cache": "True", "path": "/c", "nested": '{"CPU": {"THREADS": "1"}}'}
    }
    assert read_from(monkeypatch, "HEIMDALL_PROVIDER_OPTIONS=").provider_options == {}


@pytest.mark.parametrize("given", ["device_id=1", '{"device_id": 1}', '[{"device_id": 1}]', '{"A": {"id": null}}'])
def test_provider_options_of_another_form_are_refused_by_name(monkeypatch, given):
    """The message names the variable, and says what would be right."""
    monkeypatch.setenv("HEIMDALL_PROVIDER_OPTIONS", given)
    (message,) = refusals(refusal())
    assert message.startswith(("HEIMDALL_PROVIDER_OPTIONS: must be JSON with", "HEIMDALL_PROVIDER_OPTIONS: the option"))


@pytest.mark.parametrize(
    ("line", "providers", "fallback"),
    [
        ("ONNXRUNTIME_PROVIDERS=CUDA,CPU", ("CUDA", "CPU"), True),
        ('ONNXRUNTIME_PROVIDERS=["CUDA","CPU"]', ("CUDA", "CPU"), True),
        ("ONNXRUNTIME_PROVIDERS=CUDA HEIMDALL_PROVIDER_FALLBACK=false", ("CUDA",), True),
        ("ONNXRUNTIME_PROVIDERS=CUDA HEIMDALL_PROVIDERS=Tensorrt", ("Tensorrt",), False),
        ("ONNXRUNTIME_PROVIDERS=CPUExecutionProvider", ("CPUExecutionProvider",), False),
        ("ONNXRUNTIME_PROVIDERS=", ("CPUExecutionProvider",), False),
    ],
)
def test_providers_of_the_alternative_variable_may_be_missing(monkeypatch, line, providers, fallback):
    """`ONNXRUNTIME_PROVIDERS` chooses the providers, but cannot stop a worker that used to ignore it."""
    settings = read_from(monkeypatch, line)
    assert (settings.providers, settings.provider_fallback) == (providers, fallback)
    assert ignored_variables(settings, os.environ) == {}


def test_routing_key_has_an_effect_without_declaring_the_topology(monkeypatch):
    """It also names the model's pages in Redis, so doctor must not advise removing it."""
    settings = read_from(monkeypatch, "HEIMDALL_DECLARE_TOPOLOGY=false HEIMDALL_ROUTING_KEY=localize.vhf")
    assert settings.routing_key == "localize.vhf"
    assert ignored_variables(settings, os.environ) == {}


def test_refusal_shows_the_value_and_an_example(monkeypatch):
    """Units as Kubernetes writes them are a common mistake."""
    monkeypatch.setenv("HEIMDALL_RESULT_TTL_S", "1h")
    (message,) = refusals(refusal())
    assert message.endswith("Its value is '1h'. A valid example is HEIMDALL_RESULT_TTL_S=3600")


@pytest.mark.parametrize("variable", ["HEIMDALL_REDIS_URL", "HEIMDALL_KEEP_TO", "HEIMDALL_HTTP_PORT"])
def test_refusal_never_shows_a_login(monkeypatch, variable):
    """That holds even if a URL is given to a setting that takes none."""
    monkeypatch.setenv(variable, f"ftp://me:{SECRET}@host/")
    assert SECRET not in "".join(refusals(refusal()))


@pytest.mark.parametrize(
    ("variable", "value"),
    [
        ("HEIMDALL_PROVIDER_OPTIONS", f'{{"X": {{"api_key": "{SECRET}"'),
        ("HEIMDALL_HTTP_PORT", f"host:6379,Password={SECRET}"),
        ("HEIMDALL_KEEP_TO", f"https://host/bucket?X-Amz-Signature={SECRET}"),
    ],
)
def test_refusal_never_shows_other_credentials(monkeypatch, variable, value):
    """They may stand in options, in a connection string, or in a signed URL."""
    monkeypatch.setenv(variable, value)
    assert SECRET not in "".join(refusals(refusal()))


@pytest.mark.parametrize("setting", Settings.model_fields)
def test_every_setting_has_a_valid_example(monkeypatch, setting):
    """No example is empty, and the worker accepts each as a shell would pass it."""
    (assignment,) = shlex.split(_refusal(setting, "wrong").partition("A valid example is ")[2])
    variable, _, value = assignment.partition("=")
    assert value not in {"", "None"}
    if setting.startswith("claim_"):  # These need each other, and more memory.
        monkeypatch.setenv("HEIMDALL_CLAIM_SOURCES", "s3://bucket/jobs/")
        monkeypatch.setenv("HEIMDALL_MEMORY_BUDGET_BYTES", str(2**31))
    monkeypatch.setenv(variable, value)
    Settings()
