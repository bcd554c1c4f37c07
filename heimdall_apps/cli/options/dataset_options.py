"""The option and the words that all commands with data sets share."""

from pathlib import Path
from typing import Annotated, Final

from heimdall_apps.cli.options.parameters import option

DATASET_HELP: Final = "folders of SigMF recordings, or a folder or s3:// prefix of task folders"
Labels = Annotated[
    Path | None,
    option(
        "--labels FILE",
        "The true positions of task folders: a CSV file with the columns task, latitude and longitude. Only the "
        "tasks in it are used.",
    ),
]
