"""Write a NumPy `.npz` file row by row, without holding its arrays in memory."""

import shutil
import tempfile
import zipfile
from collections.abc import Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import IO, Any, Self

import numpy as np
from numpy.typing import NDArray


class NpzWriter:
    """Collects the rows of several arrays in temporary files, and then writes them as one `.npz` file.

    The temporary files are in the output's folder, because the system's temporary folder may be in memory.
    """

    def __init__(self, path: Path) -> None:
        self._path = path.resolve()
        self._files = ExitStack()
        self._spools: dict[str, IO[bytes]] = {}
        self.first_row: Mapping[str, NDArray[Any]] = {}
        self.rows = 0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._files.close()

    def append(self, row: Mapping[str, NDArray[Any]]) -> None:
        """Add a row to each array. Its names, shapes and types must be those of the first row."""
        if not self.rows:
            self.first_row = row
            self._spools = {name: self._new_spool() for name in row}
        for name, spool in self._spools.items():
            spool.write(row[name].tobytes())
        self.rows += 1

    def finish(self, whole: Mapping[str, NDArray[Any]]) -> None:
        """Write the file, with these further arrays. If that fails, an existing file keeps its content."""
        with tempfile.TemporaryDirectory(prefix=".", suffix=".part", dir=self._path.parent) as folder:
            draft = Path(folder, self._path.name)
            with zipfile.ZipFile(draft, "w") as archive:
                for name, spool in self._spools.items():
                    with spool, archive.open(f"{name}.npy", "w", force_zip64=True) as member:
                        np.lib.format.write_array_header_1_0(member, self._header(self.first_row[name]))
                        spool.seek(0)
                        shutil.copyfileobj(spool, member)
                for name, array in whole.items():
                    with archive.open(f"{name}.npy", "w", force_zip64=True) as member:
                        np.lib.format.write_array(member, array, allow_pickle=False)
            draft.replace(self._path)

    def _new_spool(self) -> IO[bytes]:
        return self._files.enter_context(tempfile.TemporaryFile(dir=self._path.parent))

    def _header(self, row: NDArray[Any]) -> dict[str, Any]:
        descr = np.lib.format.dtype_to_descr(row.dtype)
        return {"descr": descr, "fortran_order": False, "shape": (self.rows, *row.shape)}
