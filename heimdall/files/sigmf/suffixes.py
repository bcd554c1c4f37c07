"""File name suffixes of SigMF."""

from heimdall.files.sigmf.metadata import COLLECTION_SUFFIX, DATA_SUFFIX, META_SUFFIX

__all__ = ["COLLECTION_SUFFIX", "DATA_SUFFIX", "META_SUFFIX"]
