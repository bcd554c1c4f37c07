"""Tests that only `heimdall model migrate` changes the schema of a registry database."""

import json
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
from alembic import command
from alembic.config import Config
from mlflow.store import db_migrations
from typer.testing import CliRunner

from heimdall_apps.cli.main import app
from tests.support.children import children_in_process  # noqa: F401
from tests.support.models import write_model
from worker.rollout.registry import Registry
from worker.rollout.registry.process import RegistryProcess
from worker.runtime.errors import Unavailable


def sql(file, statement):
    """Execute a statement, and return its rows."""
    with closing(sqlite3.connect(file)) as database, database:
        return database.execute(statement).fetchall()


def heimdall(file, *arguments):
    """Run `heimdall model …` with this registry."""
    return CliRunner().invoke(app, ["model", *arguments, "--tracking-uri", f"sqlite:///{file}"])


@pytest.fixture(scope="module")
def older_file(registry_file, tmp_path_factory):
    """Create a registry that lacks MLflow's newest table, which MLflow's client would migrate on opening."""
    file = Path(shutil.copy(registry_file, tmp_path_factory.mktemp("older")))
    config = Config(Path(db_migrations.__file__).with_name("alembic.ini"))
    config.set_main_option("script_location", db_migrations.__path__[0])
    config.set_main_option("sqlalchemy.url", f"sqlite:///{file}")
    tables = "select name from sqlite_master where type = 'table'"
    current = set(sql(file, tables))
    while set(sql(file, tables)) >= current:
        command.downgrade(config, "-1")
    return file


@pytest.fixture
def older(older_file, tmp_path):
    """Return a private copy of the outdated registry."""
    return Path(shutil.copy(older_file, tmp_path))


def test_outdated_registry_is_not_migrated_implicitly(older, tmp_path):
    """Commands and workers leave the database untouched, and suggest `heimdall model migrate`."""
    before = older.read_bytes()
    for arguments in (
        ("check", "models:/heimdall@production"),
        ("register", str(write_model(tmp_path / "m.onnx")), "--no-check"),
    ):
        ran = heimdall(older, *arguments)
        assert (ran.exit_code, "heimdall model migrate" in ran.stderr) == (2, True), ran.output
    with pytest.raises(Unavailable, match="heimdall model migrate"):
        RegistryProcess(f"sqlite:///{older}", "heimdall", look_s=60, download_s=60).view()
    assert older.read_bytes() == before


def test_migrate_upgrades_the_registry_and_keeps_a_backup(older, registry_file):
    """`heimdall model migrate` backs up the registry database and upgrades its schema.

    The registry keeps its content, and a second call changes nothing.
    """
    revision = sql(older, "select * from alembic_version")
    ran = heimdall(older, "migrate")
    assert ran.exit_code == 0, ran.output
    (copy,) = older.parent.glob("mlflow.db.before-*")
    assert (sql(copy, "select * from alembic_version"), str(copy) in ran.stdout) == (revision, True)
    assert (
        Registry(f"sqlite:///{older}", "heimdall").view() == Registry(f"sqlite:///{registry_file}", "heimdall").view()
    )
    assert "needs no migration" in heimdall(older, "migrate").stdout


def test_a_newer_database_needs_a_newer_mlflow(older):
    """A database with a newer schema is left untouched, because it cannot be downgraded."""
    sql(older, "update alembic_version set version_num = 'future'")
    before = older.read_bytes()
    for arguments in (("check", "models:/heimdall/1"), ("migrate",)):
        ran = heimdall(older, *arguments)
        assert (ran.exit_code, "a newer MLflow" in ran.stderr) == (2, True), ran.output
    assert older.read_bytes() == before


def test_reading_creates_no_tables(tmp_path):
    """A database without MLflow tables is not modified, since it may belong to another program."""
    sql(tmp_path / "other.db", "create table customers (name)")
    with pytest.raises(Unavailable, match="has no MLflow tables"):
        Registry(f"sqlite:///{tmp_path}/other.db", "heimdall").view()
    assert sql(tmp_path / "other.db", "select name from sqlite_master") == [("customers",)]


@pytest.mark.parametrize(
    ("statement", "advice"),
    [
        ("select 1", "run `heimdall model migrate"),
        ("update alembic_version set version_num = 'future'", "upgrade mlflow-skinny"),
    ],
)
def test_doctor_gives_the_advice_for_the_schema(older, statement, advice):
    """The registry answers, so the advice must not be to check its address."""
    sql(older, statement)
    environment = {"HEIMDALL_MLFLOW_TRACKING_URI": f"sqlite:///{older}"}
    ran = CliRunner().invoke(app, ["doctor", "--only", "models", "--json"], env=environment)
    (cure,) = [finding["cure"] for finding in json.loads(ran.stdout)["findings"] if finding["what"] == "answer"]
    assert advice in cure
