"""Give MLflow the users of docker-compose.yml, then run the command that follows.

    python with_users.py mlflow server --app-name basic-auth …

Each password comes from the variable `MLFLOW_{USER}_PASSWORD`, and replaces the stored one. Other users stay.
"""

import os
import sys
from typing import Final

from mlflow.server.auth.config import read_auth_config
from mlflow.server.auth.sqlalchemy_store import SqlAlchemyStore

PERMISSIONS: Final = {"worker": "EDIT", "registrar": "EDIT", "operator": "MANAGE"}
"""What each user may do with all models and experiments, also with those that are older than the log-in."""
_RESOURCES: Final = ("registered_model", "experiment")


def _set_user(store: SqlAlchemyStore, name: str, *, is_admin: bool) -> None:
    write = store.update_user if store.has_user(name) else store.create_user
    write(name, password=os.environ.pop(f"MLFLOW_{name.upper()}_PASSWORD"), is_admin=is_admin)


def main() -> None:
    """Store the users, and become the server, so that signals reach it."""
    config, store = read_auth_config(), SqlAlchemyStore()
    store.init_db(config.database_uri)
    _set_user(store, config.admin_username, is_admin=True)
    for name, permission in PERMISSIONS.items():
        _set_user(store, name, is_admin=False)
        store.grant_user_permissions(name, [(resource, "*", permission) for resource in _RESOURCES])
    os.execvp(sys.argv[1], sys.argv[1:])  # noqa: S606 - the command is that of docker-compose.yml


if __name__ == "__main__":
    main()
