"""File name suffixes of SigMF."""

from typing import Final

META_SUFFIX: Final = ".sigmf-meta"
DATA_SUFFIX: Final = ".sigmf-data"
COLLECTION_SUFFIX: Final = ".sigmf-collection"
ARCHIVE_SUFFIX: Final = ".sigmf"
