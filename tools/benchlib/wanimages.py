# SPDX-License-Identifier: Apache-2.0
"""WAN benchmark images: original, updated, similar and incompressible."""

import dataclasses
import os
import random
import shutil
from pathlib import Path

from benchlib import storeinputs

IMAGES = ('first', 'updated', 'third')
LONG = 'long'
REBUILT, UPGRADED = 'bookworm-rebuilt', 'bookworm-upgraded'
SERIES = (
    *('bullseye', 'bookworm', 'trixie', 'bookworm-python'),
    *('bookworm-database', 'bookworm-cloud', REBUILT, UPGRADED),
)
"""Images of ``tools/make-images``, in the order in which a site reads them."""
_BLOCK = 1 << 20
# An update changes one file in _UPDATED, as in a Debian image after some
# months. A similar image lacks one file in _OTHERS.
_UPDATED, _OTHERS = 2, 5
# An updated file has a few changed bytes in every _APART bytes, so each chunk
# is new but similar to an old one.
_APART = 200


@dataclasses.dataclass(frozen=True)
class Images:
    first: Path
    updated: Path
    third: Path
    long: Path

    def path(self, what: str) -> Path:
        path: Path = getattr(self, what)
        return path


def _long(work: Path, mib: int, seed: int) -> Path:
    path, source = work / 'long.raw', random.Random(seed)
    with open(path, 'wb') as file:
        for _ in range(mib):
            file.write(source.randbytes(_BLOCK))
    return path


def debian(directory: Path, work: Path, mib: int, seed: int) -> Images:
    """Return Debian images, building them with ``tools/make-images`` if
    needed.

    :param mib: size of the ``long`` image
    :raises Unavailable: the images cannot be built on this machine
    """
    first, updated, third = storeinputs.make(
        directory, ('web', 'web-updated', 'python')
    )
    return Images(first, updated, third, _long(work, mib, seed))


def _newer(data: bytes, source: random.Random) -> bytes:
    """Return a newer version of a file."""
    changed = bytearray(data)
    for place in range(0, len(data) - _APART, _APART):
        at = place + source.randrange(_APART - 8)
        changed[at : at + 8] = source.randbytes(8)
    return bytes(changed)


def generated(work: Path, mib: int, long_mib: int, seed: int) -> Images:
    """Return ext4 images of this machine's own files.

    :param mib: total size of the files in each image
    :raises Unavailable: e2fsprogs is not installed
    """
    # With a few large files, an update would change everything or nothing.
    files = storeinputs.own_files((mib * 5 // 4) << 20, mib << 17)
    base_files = [path for n, path in enumerate(files) if n % _OTHERS]
    contents = {
        'first': base_files,
        'updated': base_files,
        'third': [p for n, p in enumerate(files) if n % _OTHERS != 1],
    }
    source, image_paths = random.Random(seed), []
    for name, paths in contents.items():
        tree = work / name
        for number, path in enumerate(paths):
            target = tree / path.relative_to('/')
            target.parent.mkdir(parents=True, exist_ok=True)
            data = path.read_bytes()
            if name == 'updated' and not number % _UPDATED:
                data = _newer(data, source)
            target.write_bytes(data)
        image_paths.append(work / f'{name}.raw')
        storeinputs.file_system(tree, image_paths[-1], mib * 2)
        shutil.rmtree(tree)
    first, updated, third = image_paths
    return Images(first, updated, third, _long(work, long_mib, seed))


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


class Noise:
    """A file-like source of ``size`` random bytes that needs no disk space."""

    def __init__(self, size: int):
        self._left = size

    def read(self, size: int = -1) -> bytes:
        size = self._left if size < 0 else min(size, self._left)
        self._left -= size
        return os.urandom(size)
