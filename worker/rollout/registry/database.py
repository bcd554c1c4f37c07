"""Check and migrate the schema of a registry database that is accessed directly, without an MLflow server.

MLflow's client migrates a database as soon as it opens it, even to read, and older clients cannot use it afterwards.
So the schema is compared with that of the installed MLflow first, and only `migrate` changes it.
"""

import sqlite3
from contextlib import closing
from functools import cache
from pathlib import Path
from typing import Final

from heimdall.errors.message import Advised
from worker.rollout.registry.mlflow_library import load_mlflow, sqlite_file
from worker.runtime.errors import Unavailable

_SCHEMES: Final = ("sqlite", "postgresql", "mysql", "mssql")


class NoRegistry(Unavailable):
    """Raised when the registry's file, folder or tables do not exist yet."""


def is_database(uri: str) -> bool:
    """Return whether a tracking URI points to a database."""
    return uri.startswith(_SCHEMES)


def check_schema(uri: str, *, may_be_empty: bool) -> None:
    """Reject a database whose schema does not match the installed MLflow, before MLflow can migrate it.

    Raises:
        Unavailable: the message says what to do.
    """
    if _is_outdated(uri, may_be_empty=may_be_empty):
        file = sqlite_file(uri)
        option = "" if file is None else f" --tracking-uri sqlite:///{file}"
        raise Unavailable(
            Advised(
                "the registry's database was written by an older MLflow, and Heimdall does not migrate it "
                "automatically",
                f"upgrade all workers that use it, and run `heimdall model migrate{option}`",
            )
        )


def migrate(uri: str) -> tuple[bool, Path | None]:
    """Migrate a database to the schema of the installed MLflow.

    Returns:
        Whether the database was migrated, and the path of its backup if it is an SQLite file.

    Raises:
        Unavailable: it is not a registry, or a newer MLflow wrote it.
    """
    if not _is_outdated(uri, may_be_empty=False):
        return False, None
    copy = None
    if (file := sqlite_file(uri)) is not None:
        copy = file.with_name(f"{file.name}.before-{_revisions()[0]}")
        if not copy.exists():  # Otherwise a migration has failed half way, and that copy is the sound one.
            with closing(sqlite3.connect(file)) as original:
                original.execute("VACUUM INTO ?", (str(copy),))
    from mlflow.db import commands  # noqa: PLC0415

    commands.main(["upgrade", uri], standalone_mode=False)
    return True, copy


def _is_outdated(uri: str, *, may_be_empty: bool) -> bool:
    load_mlflow()
    from alembic.runtime.migration import MigrationContext  # noqa: PLC0415 - like MLflow, only when needed
    from mlflow.store.db.utils import create_sqlalchemy_engine  # noqa: PLC0415
    from sqlalchemy import inspect  # noqa: PLC0415

    # With the settings of MLflow, such as for TLS.
    engine = create_sqlalchemy_engine(uri)  # type: ignore[no-untyped-call]
    try:
        with engine.connect() as connection:
            empty = not inspect(connection).has_table("experiments")
            revision = MigrationContext.configure(connection).get_current_revision()
    finally:
        engine.dispose()
    if empty:
        if may_be_empty:
            return False
        raise NoRegistry(
            Advised(
                "there is no registry, because the database has no MLflow tables",
                "`heimdall model register` creates them",
            )
        )
    if revision is not None and revision not in _revisions():
        raise Unavailable(
            Advised(
                f"the registry's database was migrated by a newer MLflow (schema {revision})",
                "upgrade mlflow-skinny on this machine",
            )
        )
    return revision != _revisions()[0]


@cache
def _revisions() -> list[str]:
    """Return the schema revisions that the installed MLflow knows, newest first."""
    from alembic.script import ScriptDirectory  # noqa: PLC0415
    from mlflow.store import db_migrations  # noqa: PLC0415

    return [script.revision for script in ScriptDirectory(db_migrations.__path__[0]).walk_revisions()]
