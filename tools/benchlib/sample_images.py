# SPDX-License-Identifier: Apache-2.0
"""Small images that need no download: an original and its update."""

import random
import shutil
from pathlib import Path

from benchlib import storeinputs

# An update changes one file in _UPDATED, as in a Debian image after some
# months.
_UPDATED = 2
# An updated file has a few changed bytes in every _APART bytes, so each chunk
# is new but similar to an old one.
_CHANGE_INTERVAL = 200


def _newer(data: bytes, source: random.Random) -> bytes:
    """Return a newer version of a file."""
    changed = bytearray(data)
    for place in range(0, len(data) - _CHANGE_INTERVAL, _CHANGE_INTERVAL):
        at = place + source.randrange(_CHANGE_INTERVAL - 8)
        changed[at : at + 8] = source.randbytes(8)
    return bytes(changed)


def generated(work: Path, mib: int) -> dict[str, Path]:
    """Return two ext4 images of this machine's files, ``first`` and
    ``updated``.

    :param mib: total size of the files in each image
    :raises Unavailable: e2fsprogs is not installed
    """
    # With a few large files, an update would change everything or nothing.
    files = storeinputs.system_files(mib << 20, mib << 17)
    source = random.Random(1)
    images = {name: work / f'{name}.raw' for name in ('first', 'updated')}
    for name, image in images.items():
        tree = work / name
        for number, path in enumerate(files):
            target = tree / path.relative_to('/')
            target.parent.mkdir(parents=True, exist_ok=True)
            data = path.read_bytes()
            if name == 'updated' and not number % _UPDATED:
                data = _newer(data, source)
            target.write_bytes(data)
        storeinputs.file_system(tree, image, mib * 2)
        shutil.rmtree(tree)
    return images


class SubstitutedFile:
    """Reads a file through a seeded byte substitution.

    Every non-zero byte value is mapped to another. This preserves similarity
    and compressibility but makes every chunk new, so one image can serve all
    measurements without the sites having any of its chunks.
    """

    def __init__(self, path: Path, seed: str):
        others = list(range(1, 256))
        random.Random(seed).shuffle(others)
        self._table = bytes([0, *others])
        self._file = open(path, 'rb')

    def read(self, size: int = -1) -> bytes:
        return self._file.read(size).translate(self._table)

    def close(self) -> None:
        self._file.close()
