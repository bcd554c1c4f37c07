"""Tests that the manifests in deploy/kubernetes are valid, complete and consistent."""

import json
import re
import subprocess
import tomllib
from functools import cache
from pathlib import Path
from shutil import copytree
from textwrap import dedent
from typing import Any
from urllib.parse import urlsplit

import jsonschema_rs
import pytest
import typer.main
import yaml
from aiohttp import web

from heimdall_apps.cli.commands.gateway import app as gateway
from heimdall_apps.gateway.metrics import GatewayMetrics
from heimdall_apps.stack.broker import ALONE
from tests.support.json_schemas import validate_manifest
from tests.support.manifests import (
    KUBERNETES,
    OPERATED,
    OVERLAYS,
    ROOT,
    Manifest,
    amount,
    of_kind,
    only,
    overlay,
    rendered,
)
from tests.support.secured import settings_of
from worker.config import ENV_PREFIX, Settings, ignored_variables
from worker.operate.http import HttpServer
from worker.telemetry.metrics import Metrics

DEFINITIONS = json.loads((ROOT / "deploy/rabbitmq/definitions.json").read_text(encoding="utf-8"))
VERSION = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]["version"]
PAGE = (ROOT / "docs/deployment.md").read_text(encoding="utf-8")
RENAMING = PAGE.split("### Change a limit of a queue")[1].split("\n## ")[0]
JOBS = "heimdall.inference"
DOCKERFILE = (ROOT / "deploy/Dockerfile").read_text(encoding="utf-8")
PROGRAM_BYTES = 512 * 1024**2
"""Memory allowance for the interpreter, its libraries and the loaded models."""
LONGEST_LATE_S = 30
ELSEWHERE = ".example"
"""Suffix of the placeholder host names that an operator must replace."""


@pytest.fixture(params=OVERLAYS)
def manifests(request: pytest.FixtureRequest) -> tuple[Manifest, ...]:
    """Render each kustomize overlay and return its resources."""
    return overlay(request.param)


def worker(manifests: tuple[Manifest, ...]) -> tuple[Manifest, Manifest]:
    """Return the worker's pod spec and container spec."""
    pod = only(manifests, "Deployment", "heimdall-worker")["spec"]["template"]["spec"]
    (container,) = pod["containers"]
    return pod, container


def environment(manifests: tuple[Manifest, ...], deployment: str = "heimdall-worker") -> dict[str, str]:
    """Return a Deployment's environment variables with references expanded and every password set to `secret`."""
    (container,) = _containers(only(manifests, "Deployment", deployment))
    variables: dict[str, str] = {}
    for source in container.get("envFrom", []):
        variables |= only(manifests, "ConfigMap", source["configMapRef"]["name"])["data"]
    seen: dict[str, str] = {}
    for entry in container["env"]:
        value = entry.get("value", "secret")
        # As in the kubelet, a variable can refer only to those defined before it.
        seen[entry["name"]] = re.sub(r"\$\((\w+)\)", lambda match: seen.get(match[1], match[0]), value)
    return variables | seen


def test_kustomization_files_list_exactly_the_existing_manifests() -> None:
    """The kustomization files list every manifest, and list no file that does not exist."""
    listed, unlisted = set(), {file for file in KUBERNETES.rglob("*.yaml") if file.name != "kustomization.yaml"}
    for file in KUBERNETES.rglob("kustomization.yaml"):
        content = yaml.safe_load(file.read_text(encoding="utf-8"))
        patches = [patch["path"] for patch in content.get("patches", []) if "patch" not in patch]
        for entry in [*content.get("resources", []), *content.get("components", []), *patches]:
            path = (file.parent / entry).resolve()
            assert path.exists(), f"{file.relative_to(ROOT)} lists {entry}"
            listed.add(path)
    assert unlisted - listed == set()


def test_every_resource_is_valid(manifests: tuple[Manifest, ...]) -> None:
    """Every resource passes strict validation against its Kubernetes or custom resource schema."""
    for manifest in manifests:
        kind = (manifest["apiVersion"], manifest["kind"])
        if kind in OPERATED:
            assert set(manifest) == {"apiVersion", "kind", "metadata", "spec"}
            jsonschema_rs.validate(OPERATED[kind], manifest["spec"])
        else:
            validate_manifest(manifest)


@pytest.mark.parametrize(("where", "wrong"), [("replicas", "two"), ("replica", 2)])
def test_schema_validation_detects_a_wrong_type_or_misspelt_field(where: str, wrong: object) -> None:
    """The manifest validation used by these tests rejects a wrong type and an unknown field name."""
    cluster = only(overlay("small"), "RabbitmqCluster", "rabbitmq")["spec"] | {where: wrong}
    with pytest.raises(jsonschema_rs.ValidationError):
        jsonschema_rs.validate(OPERATED["rabbitmq.com/v1beta1", "RabbitmqCluster"], cluster)
    deployment = only(overlay("small"), "Deployment", "heimdall-worker")
    with pytest.raises(Exception, match=r"'two' is not of type 'integer'|'replica' was unexpected"):
        validate_manifest({**deployment, "spec": {**deployment["spec"], where: wrong}})


def test_overlay_contains_all_documented_resource_kinds(manifests: tuple[Manifest, ...]) -> None:
    """Each overlay has all the resource kinds that docs/deployment.md mentions, in a single namespace."""
    assert {
        *("Deployment", "Service", "ServiceAccount", "ConfigMap", "PodDisruptionBudget", "NetworkPolicy"),
        *("ScaledObject", "TriggerAuthentication", "RabbitmqCluster"),
        *("Exchange", "Queue", "Policy", "Binding", "User", "Permission", "TopicPermission"),
    } <= {manifest["kind"] for manifest in manifests}
    (namespace,) = of_kind(manifests, "Namespace")
    names = {m["metadata"].get("namespace") for m in manifests if m["kind"] != "Namespace"}
    assert names == {namespace["metadata"]["name"]}


def test_worker_environment_variables_are_valid_settings(
    manifests: tuple[Manifest, ...], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """Every `HEIMDALL_` variable is a known setting, and together they pass the worker's validation."""
    (tmp_path / "ca.crt").write_text("")
    variables = {k: v.replace("/etc/heimdall/ca", str(tmp_path)) for k, v in environment(manifests).items()}
    ours = {name for name in variables if name.startswith(ENV_PREFIX)}
    assert {name.removeprefix(ENV_PREFIX).lower() for name in ours} <= Settings.model_fields.keys()
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    settings = Settings()
    assert settings.control_users == ("operator",)
    assert ignored_variables(settings, variables) == {}
    assert "secret" in settings.amqp_url.get_secret_value(), "the password is not filled in"


def test_worker_has_time_to_drain_before_its_pod_is_killed(manifests: tuple[Manifest, ...]) -> None:
    """Kubernetes waits slightly longer than the worker's grace period before it kills the pod."""
    grace_s = float(environment(manifests)["HEIMDALL_GRACE_S"])
    pod, _ = worker(manifests)
    assert grace_s < pod["terminationGracePeriodSeconds"] <= grace_s + LONGEST_LATE_S


def test_container_memory_limit_covers_the_workers_peak_use(manifests: tuple[Manifest, ...]) -> None:
    """The memory limit covers the job budget, validation of a new model version and the program itself."""
    _, container = worker(manifests)
    variables = environment(manifests)
    needed = int(variables["HEIMDALL_MEMORY_BUDGET_BYTES"]) + int(variables["HEIMDALL_PROOF_MEMORY_BYTES"])
    assert amount(container["resources"]["limits"]["memory"]) >= needed + PROGRAM_BYTES


async def test_probes_and_metrics_scrapes_use_existing_worker_endpoints(manifests: tuple[Manifest, ...]) -> None:
    """Health probes and metrics scrapes use a port and URL paths that the worker serves.

    Only the readiness probe depends on other servers.
    """
    pod = only(manifests, "Deployment", "heimdall-worker")["spec"]["template"]
    _, container = worker(manifests)
    paths = {name: container[f"{name}Probe"]["httpGet"]["path"] for name in ("startup", "liveness", "readiness")}
    assert paths == {"startup": "/health/live", "liveness": "/health/live", "readiness": "/health/ready"}
    annotations = pod["metadata"]["annotations"]
    assert {*paths.values(), annotations["prometheus.io/path"]} <= routes()
    ports = {port["containerPort"] for port in container["ports"]}
    assert ports == {Settings.model_fields["http_port"].default} == {int(annotations["prometheus.io/port"])}
    assert {container[f"{name}Probe"]["httpGet"]["port"] for name in ("startup", "liveness", "readiness")} == {"http"}


def routes() -> set[str]:
    """Return the URL paths that the worker's HTTP server handles."""

    class Healthy:
        live = ready = startup = staticmethod(list)

    application: web.Application = HttpServer(Metrics(), Healthy(), {})._runner.app  # type: ignore[arg-type]
    return {resource.canonical for resource in application.router.resources()}


def test_containers_run_as_non_root_with_a_read_only_file_system(manifests: tuple[Manifest, ...]) -> None:
    """Containers are unprivileged and read-only, and run with the user ids set in the Dockerfile."""
    users = dict(re.findall(r"^FROM \S+ AS (\S+)\n(?:(?!FROM).*\n)*?USER (\d+)", DOCKERFILE, re.MULTILINE))
    for manifest in (*of_kind(manifests, "Deployment"), *of_kind(manifests, "StatefulSet")):
        pod = manifest["spec"]["template"]["spec"]
        assert pod["securityContext"]["runAsNonRoot"] is True
        assert pod["automountServiceAccountToken"] is False
        for container in pod["containers"]:
            security = container["securityContext"]
            assert security["readOnlyRootFilesystem"] is True
            assert security["capabilities"] == {"drop": ["ALL"]}
            assert security["allowPrivilegeEscalation"] is False
            stage = {"worker": "runtime", "mlflow": "mlflow"}.get(container["name"])
            if stage:
                assert pod["securityContext"]["runAsUser"] == int(users[stage])


def test_all_images_are_pinned_to_a_version(manifests: tuple[Manifest, ...]) -> None:
    """Heimdall's images use the package version, and third-party images are pinned to at least a minor version."""
    targets = set(re.findall(r"^FROM \S+ AS (\S+)", DOCKERFILE, re.MULTILINE))
    images = {c["image"] for m in manifests for c in _containers(m)}
    images |= {m["spec"]["image"] for m in of_kind(manifests, "RabbitmqCluster")}
    for image in images:
        name, _, tag = image.partition(":")
        if name.startswith("heimdall-"):
            assert (name.removeprefix("heimdall-") in targets, tag) == (True, VERSION)
        else:
            assert re.match(r"\d+\.\d+", tag), image


def _containers(manifest: Manifest) -> list[Manifest]:
    return manifest.get("spec", {}).get("template", {}).get("spec", {}).get("containers", [])


def test_selectors_and_references_match_existing_resources(manifests: tuple[Manifest, ...]) -> None:
    """Services, disruption budgets, network policies and the autoscaler all select existing pods."""
    pods = [m["spec"]["template"]["metadata"]["labels"] for m in manifests if _containers(m)]
    pods += [{"app.kubernetes.io/name": m["metadata"]["name"]} for m in of_kind(manifests, "RabbitmqCluster")]
    selectors = [m["spec"]["selector"] for m in of_kind(manifests, "Service")]
    selectors += [m["spec"]["selector"]["matchLabels"] for m in of_kind(manifests, "PodDisruptionBudget")]
    selectors += [m["spec"]["podSelector"]["matchLabels"] for m in of_kind(manifests, "NetworkPolicy")]
    for selector in selectors:
        assert any(selector.items() <= labels.items() for labels in pods), selector
    scaler = only(manifests, "ScaledObject", "heimdall-worker")["spec"]
    assert of_kind(manifests, "Deployment", scaler["scaleTargetRef"]["name"])
    pod, _ = worker(manifests)
    assert of_kind(manifests, "ServiceAccount", pod["serviceAccountName"])


def test_deployment_guide_creates_every_secret(manifests: tuple[Manifest, ...]) -> None:
    """The commands in docs/deployment.md create every Secret and key that the manifests use."""
    wanted = set(_secret_keys(list(manifests)))
    assert wanted
    assert wanted - secrets_of_page() == set()


def secrets_of_page() -> set[tuple[str, str]]:
    """Return the (Secret name, key) pairs that docs/deployment.md creates in the `heimdall` namespace."""
    commands = re.findall(r"^-n heimdall create secret (?:generic|tls) ([\w-]+)(.*)", kubectl_of_page(), re.MULTILINE)
    return {(name, key) for name, options in commands for key in _keys(options)}


def test_user_secrets_have_the_label_that_the_topology_operator_requires(manifests: tuple[Manifest, ...]) -> None:
    """Each user's Secret has the label that RabbitMQ's topology operator has required since release 1.20."""
    labelled = re.findall(r"label secret ([\w-]+) rabbitmq\.com/topology-operator=true", kubectl_of_page())
    wanted = {m["spec"]["importCredentialsSecret"]["name"] for m in of_kind(manifests, "User")}
    assert wanted == set(labelled)


def test_topology_operator_trusts_the_rabbitmq_certificate() -> None:
    """The documented commands add the CA to the topology operator's trust store, which it needs for HTTPS."""
    stated = kubectl_of_page()
    patch = yaml.safe_load(stated.split("patch deployment messaging-topology-operator --patch ")[1].split("\n-n ")[0])
    pod = patch["spec"]["template"]["spec"]
    ((mount,), (volume,)) = pod["containers"][0]["volumeMounts"], pod["volumes"]
    assert mount["name"] == volume["name"]
    assert mount["mountPath"].startswith("/etc/ssl/certs/")
    created = (
        f"-n rabbitmq-system create secret generic {volume['secret']['secretName']} --from-file={mount['subPath']}="
    )
    assert created in stated


def test_documented_port_forwards_use_existing_services() -> None:
    """Each documented `kubectl port-forward` names an existing service and port."""
    services = {m["metadata"]["name"]: m["spec"]["ports"] for m in of_kind(overlay("small"), "Service")}
    ports = {name: {port["port"] for port in found} for name, found in services.items()} | {"rabbitmq": {5672, 15672}}
    tunnels = re.findall(r"port-forward service/(\w+) ([\d ]+)", PAGE)
    assert {name for name, _ in tunnels} == {"mlflow", "rabbitmq"}
    assert all({int(port) for port in stated.split()} <= ports[name] for name, stated in tunnels)


@cache
def kubectl_of_page() -> str:
    """Run the deployment guide's commands that create Secrets, using a stub in place of kubectl.

    Return one line of arguments for each kubectl call.
    """
    section = PAGE.split("### Secrets")[1].split("\n### ")[0]
    script = ['kubectl() { printf "%s\\n" "$*"; }', *re.findall(r"```sh\n(.*?)```", section, re.DOTALL)]
    return subprocess.run(["sh", "-ec", "\n".join(script)], check=True, capture_output=True, text=True).stdout


def _keys(options: str) -> set[str]:
    keys = set(re.findall(r"--from-(?:literal|file)=([\w.]+)=", options))
    return keys | ({"tls.crt", "tls.key"} if "--cert=" in options else set())


def _secret_keys(node: Any) -> list[tuple[str, str]]:
    """Return every (Secret name, key) pair that a manifest refers to, at any depth."""
    if isinstance(node, list):
        return [found for item in node for found in _secret_keys(item)]
    if not isinstance(node, dict):
        return []
    here: list[tuple[str, str]] = []
    if "secretKeyRef" in node:
        here.append((node["secretKeyRef"]["name"], node["secretKeyRef"]["key"]))
    if "secretName" in node and "items" in node:
        here += [(node["secretName"], item["key"]) for item in node["items"]]
    if "caSecretName" in node:
        here += [(node["caSecretName"], "ca.crt"), *((node["secretName"], key) for key in ("tls.crt", "tls.key"))]
    if "importCredentialsSecret" in node:
        here += [(node["importCredentialsSecret"]["name"], key) for key in ("username", "password")]
    here += [(ref["name"], ref["key"]) for ref in node.get("secretTargetRef", [])]
    return here + [found for value in node.values() for found in _secret_keys(value)]


def test_worker_urls_name_existing_and_reachable_services(manifests: tuple[Manifest, ...]) -> None:
    """Each of the worker's URLs names an existing service, on a port that its network policy allows."""
    services = {m["metadata"]["name"] for m in (*of_kind(manifests, "Service"), *of_kind(manifests, "RabbitmqCluster"))}
    rules = only(manifests, "NetworkPolicy", "heimdall-worker")["spec"]["egress"]
    let_out = {port["port"] for rule in rules for port in rule["ports"]}
    for name in ("AMQP_URL", "REDIS_URL", "MLFLOW_TRACKING_URI"):
        url = urlsplit(environment(manifests)[ENV_PREFIX + name])
        assert url.hostname in services or url.hostname.endswith(ELSEWHERE), url.hostname
        assert (url.port or {"https": 443}[url.scheme]) in let_out


def test_rabbitmq_topology_matches_definitions_json(manifests: tuple[Manifest, ...]) -> None:
    """The custom resources define the same topology and permissions as deploy/rabbitmq/definitions.json."""
    specs = {kind: [m["spec"] for m in of_kind(manifests, kind)] for _, kind in OPERATED}
    assert {(s["name"], s["type"], s["durable"], str(s.get("arguments", {}))) for s in specs["Exchange"]} == {
        (e["name"], e["type"], e["durable"], str(e["arguments"])) for e in DEFINITIONS["exchanges"]
    }
    assert {s["name"]: {"x-queue-type": s["type"], **s["arguments"]} for s in specs["Queue"]} == {
        q["name"]: q["arguments"] for q in DEFINITIONS["queues"]
    }
    assert {(s["source"], s["destination"], s["routingKey"]) for s in specs["Binding"]} == {
        (b["source"], b["destination"], b["routing_key"]) for b in DEFINITIONS["bindings"]
    }
    assert [(s["name"], s["pattern"], s["applyTo"], s["definition"]) for s in specs["Policy"]] == [
        (p["name"], p["pattern"], p["apply-to"], p["definition"]) for p in DEFINITIONS["policies"]
    ]
    assert _granted(specs["Permission"]) == _rights("permissions", "configure", "write", "read")
    assert _granted(specs["TopicPermission"]) == _rights("topic_permissions", "exchange", "write", "read")


def _granted(specs: list[Manifest]) -> set[tuple[str, str]]:
    return {(s["userReference"]["name"], json.dumps(s["permissions"], sort_keys=True)) for s in specs}


def _rights(table: str, *fields: str) -> set[tuple[str, str]]:
    rows = [row for row in DEFINITIONS[table] if row["user"] != "heimdall"]
    return {(f"heimdall-{row['user']}", json.dumps({f: row[f] for f in fields}, sort_keys=True)) for row in rows}


def test_rabbitmq_users_match_definitions_json(manifests: tuple[Manifest, ...]) -> None:
    """Users have the same tags as in definitions.json, except for `impersonator`.

    The operator does not support that tag, so the deployment guide explains how to set it manually.
    """
    users = {m["metadata"]["name"]: set(m["spec"].get("tags", [])) for m in of_kind(manifests, "User")}
    wanted = {f"heimdall-{u['name']}": set(u["tags"]) for u in DEFINITIONS["users"] if u["name"] != "heimdall"}
    assert users == {name: tags - {"impersonator"} for name, tags in wanted.items()}
    for name in (name for name, tags in wanted.items() if "impersonator" in tags):
        assert f"set_user_tags {name.removeprefix('heimdall-')} impersonator" in PAGE


def test_rabbitmq_configuration_matches_the_compose_configuration(manifests: tuple[Manifest, ...]) -> None:
    """The cluster's settings match rabbitmq.conf, except for TLS, definitions loading and single-node tuning."""
    stated = only(manifests, "RabbitmqCluster", "rabbitmq")["spec"]["rabbitmq"]["additionalConfig"]
    lines = dict(line.split(" = ") for line in stated.strip().splitlines() if not line.startswith("ssl_options."))
    laptop = settings_of(ROOT / "deploy/rabbitmq/rabbitmq.conf", "=")
    if only(manifests, "RabbitmqCluster", "rabbitmq")["spec"]["replicas"] > 1:  # Queues must grow onto late nodes.
        growing = {"enabled": "true", "target_group_size": "3", "interval": "60000"}
        laptop |= {f"quorum_queue.continuous_membership_reconciliation.{key}": value for key, value in growing.items()}
        laptop["net_ticktime"] = settings_of(ROOT / "deploy/rabbitmq/cluster.conf", "=")["net_ticktime"]
        # Not in cluster.conf, because RabbitMQ before 4.3 does not know it. A lost node's jobs return after this time.
        assert 0 < int(lines.pop("consumer_disconnected_timeout")) <= 1000 * int(lines["net_ticktime"])
    assert lines == {name: value for name, value in laptop.items() if name not in ALONE and "definitions." not in name}


def test_cluster_configuration_matches_the_single_broker_configuration() -> None:
    """cluster.conf has the same settings as rabbitmq.conf, except for clustering and single-node tuning."""
    single, cluster = (settings_of(ROOT / "deploy/rabbitmq" / name, "=") for name in ("rabbitmq.conf", "cluster.conf"))
    common = {name: value for name, value in cluster.items() if not name.startswith(("cluster_", "net_ticktime"))}
    assert common == {name: value for name, value in single.items() if name not in ALONE}


def test_autoscaler_counts_unacknowledged_jobs(manifests: tuple[Manifest, ...]) -> None:
    """The KEDA autoscaler counts unacknowledged jobs as well as jobs that are waiting in the queue.

    It reacts to the lightest overload of the fault scenarios, in which 5 jobs a second wait for their deadline of 2 s.
    """
    (trigger,) = only(manifests, "ScaledObject", "heimdall-worker")["spec"]["triggers"]
    assert trigger["metricType"] == "AverageValue", "KEDA 2.17.0 refuses `fallback` without it"
    metadata = trigger["metadata"]
    assert metadata["queueName"] in {queue["name"] for queue in DEFINITIONS["queues"]}
    assert (metadata["protocol"], metadata["excludeUnacknowledged"]) == ("http", "false")
    assert 1.1 * int(metadata["value"]) < 5 * 2, "Kubernetes tolerates a tenth above the target"
    (namespace,) = of_kind(manifests, "Namespace")
    assert urlsplit(metadata["host"]).hostname == f"rabbitmq.{namespace['metadata']['name']}.svc"
    assert of_kind(manifests, "TriggerAuthentication", trigger["authenticationRef"]["name"])


def test_queue_renaming_guide_lists_every_affected_file() -> None:
    """The procedure for renaming the job queue lists every deployment file that mentions the queue."""
    folder = ROOT / "deploy"
    texts = {
        file: file.read_text(encoding="utf-8") for file in folder.rglob("*.*") if file.suffix not in {".py", ".pyc"}
    }
    naming = {file for file, text in texts.items() if JOBS in text or "(inference|" in text}
    assert len(naming) == 8
    named = {str(file.relative_to(folder)).removeprefix("kubernetes/") for file in naming}
    assert {name for name in named if name not in RENAMING} == set()


def test_queue_renaming_guide_extends_the_workers_read_permission() -> None:
    """The guide to renaming the job queue adds the new queue name to the worker's existing read permission."""
    (now,) = (row["read"] for row in DEFINITIONS["permissions"] if row["user"] == "worker")
    then = now.replace("inference", "inference|inference-2")
    assert f"`{then}`" in RENAMING
    assert all(re.search(then, name) for name in (JOBS, f"{JOBS}-2", "heimdall.control"))
    assert not re.search(now, f"{JOBS}-2")


def test_queue_renaming_guide_deletes_the_right_resources(manifests: tuple[Manifest, ...]) -> None:
    """The resources that the renaming procedure deletes are the old job queue and its binding."""
    deleted = dict(re.findall(r"delete (\w+)\.rabbitmq\.com ([\w-]+)", RENAMING))
    assert only(manifests, "Binding", deleted["bindings"])["spec"]["destination"] == JOBS
    assert only(manifests, "Queue", deleted["queues"])["spec"]["name"] == JOBS


def test_clustered_overlay_allows_only_tls() -> None:
    """The broker and Redis URLs use TLS, and the network policy blocks RabbitMQ's plaintext port."""
    manifests = overlay("clustered")
    variables = environment(manifests)
    assert variables["HEIMDALL_AMQP_URL"].startswith("amqps://")
    assert "cafile=/etc/heimdall/ca/ca.crt" in variables["HEIMDALL_AMQP_URL"]
    assert variables["HEIMDALL_REDIS_URL"].startswith("rediss://")
    rules = only(manifests, "NetworkPolicy", "rabbitmq")["spec"]["ingress"]
    assert 5672 not in {port["port"] for rule in rules for port in rule["ports"]}


def test_clustered_overlay_demands_no_client_certificate() -> None:
    """The overlay's URLs have no client certificate, so the broker must accept a password alone.

    The operator turns `caSecretName` into `verify_peer`, with which Erlang 26 and later demand a certificate.
    """
    manifests = overlay("clustered")
    broker = only(manifests, "RabbitmqCluster", "rabbitmq")["spec"]
    assert "certfile=" not in environment(manifests)["HEIMDALL_AMQP_URL"]
    assert "caSecretName" in broker["tls"]
    assert "ssl_options.fail_if_no_peer_cert = false" in broker["rabbitmq"]["additionalConfig"].splitlines()


def with_component(directory: Path, base: str, component: str) -> tuple[Manifest, ...]:
    """Render an overlay combined with a component, as a user's kustomization would."""
    up = "../" * len(directory.resolve().parts)
    content = {
        "resources": [f"{up}{KUBERNETES}/overlays/{base}".replace("//", "/")],
        "components": [f"{up}{KUBERNETES}/{component}".replace("//", "/")],
    }
    (directory / "kustomization.yaml").write_text(yaml.safe_dump(content))
    return tuple(rendered(directory))


def test_the_gpu_component_changes_image_resources_and_providers(tmp_path: Path) -> None:
    """Adding the GPU component to an overlay selects the GPU image, requests a GPU and enables CUDA."""
    manifests = with_component(tmp_path, "small", "gpu")
    _, container = worker(manifests)
    assert container["image"].startswith("heimdall-worker-gpu:")
    assert container["resources"]["limits"]["nvidia.com/gpu"] == "1"
    assert environment(manifests)["HEIMDALL_PROVIDERS"].split(",") == ["CUDAExecutionProvider", "CPUExecutionProvider"]
    validate_manifest(only(manifests, "Deployment", "heimdall-worker"))


@pytest.mark.parametrize(("base", "component"), [("small", "gateway"), ("clustered", "overlays/clustered/gateway")])
def test_gateway_component_is_consistent_with_the_overlay(tmp_path: Path, base: str, component: str) -> None:
    """The gateway's manifests are valid, and the variables, service, Secrets and metric they name all exist."""
    resources = with_component(tmp_path, base, component)
    ours = [
        resource
        for resource in resources
        if resource["metadata"]["name"] in ("heimdall-gateway", "heimdall-worker-pages")
    ]
    assert len(ours) == 6
    for manifest in ours:
        validate_manifest(manifest)
    (container,) = only(resources, "Deployment", "heimdall-gateway")["spec"]["template"]["spec"]["containers"]
    assert container["lifecycle"]["preStop"]["exec"]["command"][0] == "sleep"
    known = {str(option.envvar) for option in typer.main.get_command(gateway).params if option.envvar}
    variables = {entry["name"]: entry.get("value") for entry in container["env"]}
    assert {name for name in variables if name.startswith(ENV_PREFIX)} <= known
    address = urlsplit(variables["HEIMDALL_GATEWAY_WORKER_URL"])
    assert only(resources, "Service", address.hostname)["spec"]["ports"][0]["port"] == address.port
    for secret in ("heimdall-gateway", "heimdall-redis"):
        assert f"create secret generic {secret} " in PAGE
    (metric,) = only(resources, "HorizontalPodAutoscaler", "heimdall-gateway")["spec"]["metrics"]
    assert metric["pods"]["metric"]["name"].encode() in GatewayMetrics().render()


@pytest.mark.parametrize(("base", "component"), [("small", "gateway"), ("clustered", "overlays/clustered/gateway")])
def test_gateways_and_workers_use_the_same_image(tmp_path: Path, base: str, component: str) -> None:
    """Gateways use the workers' image and tag. Without a tag, Kubernetes would pull `latest`."""
    resources = with_component(tmp_path, base, component)
    images = {c["image"] for m in of_kind(resources, "Deployment") for c in _containers(m)}
    assert len({image for image in images if image.startswith("heimdall-worker")}) == 1


def test_gateways_reach_the_brokers_of_the_clustered_overlay(tmp_path: Path) -> None:
    """Gateways connect with TLS, on a port that both their own and the broker's network policy allow."""
    resources = with_component(tmp_path, "clustered", "overlays/clustered/gateway")
    (container,) = only(resources, "Deployment", "heimdall-gateway")["spec"]["template"]["spec"]["containers"]
    urls = {entry["name"]: urlsplit(str(entry.get("value"))) for entry in container["env"]}
    assert (urls["HEIMDALL_AMQP_URL"].scheme, urls["HEIMDALL_REDIS_URL"].scheme) == ("amqps", "rediss")
    outgoing = only(resources, "NetworkPolicy", "heimdall-gateway")["spec"]["egress"]
    incoming = only(resources, "NetworkPolicy", "rabbitmq")["spec"]["ingress"]
    for rules in (outgoing, incoming):
        assert urls["HEIMDALL_AMQP_URL"].port in {port["port"] for rule in rules for port in rule["ports"]}


GATEWAYS = {"small": "../../gateway", "clustered": "../clustered/gateway"}
SITES = [
    (base, [*gpu, *gateways])
    for base, own in GATEWAYS.items()
    for gpu in ([], ["../../gpu"])
    for gateways in ([], [own])
]


def site(folder: Path, base: str, components: list[str], **changes: Any) -> tuple[Manifest, ...]:
    """Render the example overlay from docs/deployment.md with the given base and components."""
    assert all(name in PAGE for name in components)
    (text,) = re.findall(r"<!-- own overlay -->\n *```yaml\n(.*?)```", PAGE, re.DOTALL)
    content = yaml.safe_load(dedent(text)) | {"resources": [f"../{base}"], "components": components} | changes
    site_folder = copytree(KUBERNETES, folder / "kubernetes") / "overlays/site"
    site_folder.mkdir()
    (site_folder / "kustomization.yaml").write_text(yaml.safe_dump(content))
    return rendered(site_folder)


@pytest.mark.parametrize(("base", "components"), SITES, ids=str)
def test_every_documented_overlay_combination_is_consistent(tmp_path: Path, base: str, components: list[str]) -> None:
    """Each documented overlay has the right namespace, Secrets, image registry and network policies."""
    resources = site(tmp_path, base, components)
    assert {m["metadata"].get("namespace") for m in resources if m["kind"] != "Namespace"} == {"heimdall"}
    assert set(_secret_keys(list(resources))) <= secrets_of_page()
    images = {m["metadata"]["name"]: _containers(m)[0]["image"] for m in of_kind(resources, "Deployment")}
    names = {"heimdall-worker": "worker-gpu" if "../../gpu" in components else "worker"}
    names |= {"heimdall-gateway": "worker"} if GATEWAYS[base] in components else {}
    names |= {"mlflow": "mlflow"} if base == "small" else {}
    assert images == {pod: f"registry.example/heimdall-{name}:{VERSION}" for pod, name in names.items()}
    pods = {m["metadata"]["name"]: m["spec"]["template"]["metadata"]["labels"] for m in resources if _containers(m)}
    pods["rabbitmq"] = {"app.kubernetes.io/name": "rabbitmq"}
    for client in names.keys() - {"mlflow"}:
        urls = [
            urlsplit(value) for name, value in environment(resources, client).items() if re.search("_UR[LI]$", name)
        ]
        assert len(urls) == 3
        for url in urls:
            server = None if url.hostname.endswith(ELSEWHERE) else pods[url.hostname]
            port = url.port or {"https": 443}[url.scheme]
            assert _allowed(resources, "egress", pods[client], server, port), (client, url.hostname)
            assert server is None or _allowed(resources, "ingress", server, pods[client], port), (client, url.hostname)


def _allowed(manifests: tuple[Manifest, ...], direction: str, pod: Manifest, peer: Manifest | None, port: int) -> bool:
    """Return whether a network policy allows traffic between `pod` and `peer` on `port`.

    Pods are given as their labels. A peer of None is a host outside the cluster.
    """

    def selects(holder: Manifest, labels: Manifest | None) -> bool:
        return "podSelector" in holder and holder["podSelector"]["matchLabels"].items() <= (labels or {}).items()

    peers = {"ingress": "from", "egress": "to"}[direction]
    specs = [m["spec"] for m in of_kind(manifests, "NetworkPolicy") if selects(m["spec"], pod)]
    rules = [
        rule for spec in specs for rule in spec.get(direction, []) if port in {entry["port"] for entry in rule["ports"]}
    ]
    return any(peers not in rule or any(selects(selector, peer) for selector in rule[peers]) for rule in rules)


@pytest.mark.parametrize("base", GATEWAYS)
@pytest.mark.parametrize("namespace", [None, "radio"])
def test_gateways_are_in_the_namespace_of_the_workers(tmp_path: Path, base: str, namespace: str | None) -> None:
    """Gateways share the workers' namespace even if the user's overlay omits or changes it."""
    resources = site(tmp_path, base, [GATEWAYS[base]], namespace=namespace)
    assert {m["metadata"].get("namespace") for m in resources if m["kind"] != "Namespace"} == {namespace or "heimdall"}
