# SPDX-License-Identifier: Apache-2.0
"""The images that the WAN benchmark moves: a first one, the same after an
update, and a third like it; and one that nothing makes smaller."""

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
"""Images of ``tools/make-images``, in the order in which a site gets them."""
_BLOCK = 1 << 20
# One file in so many has a newer version after an update, as in a Debian image
# after some months; one in so many of an image is not in the next like it.
_UPDATED, _OTHERS = 2, 5
# A newer version is the old one with a few other bytes in each so many: none
# of its chunks is known, but each is like one that is.
_APART = 200


@dataclasses.dataclass(frozen=True)
class Images:
    first: Path
    updated: Path
    third: Path
    long: Path

    def path(self, what: str) -> Path:
        found: Path = getattr(self, what)
        return found


def _long(work: Path, mib: int, seed: int) -> Path:
    path, source = work / 'long.raw', random.Random(seed)
    with open(path, 'wb') as file:
        for _ in range(mib):
            file.write(source.randbytes(_BLOCK))
    return path


def debian(folder: Path, work: Path, mib: int, seed: int) -> Images:
    """Return images that ``tools/make-images`` made, or makes now.

    :param mib: size of ``long``
    :raises Unavailable: they can't be made here
    """
    first, updated, third = storeinputs.make(
        folder, ('web', 'web-updated', 'python')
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

    :param mib: of files in each
    :raises Unavailable: no e2fsprogs
    """
    # A few large files would make an update of everything, or of nothing.
    files = storeinputs.own_files((mib * 5 // 4) << 20, mib << 17)
    kept = [path for n, path in enumerate(files) if n % _OTHERS]
    contents = {
        'first': kept,
        'updated': kept,
        'third': [p for n, p in enumerate(files) if n % _OTHERS != 1],
    }
    source, made = random.Random(seed), []
    for name, paths in contents.items():
        tree = work / name
        for number, path in enumerate(paths):
            target = tree / path.relative_to('/')
            target.parent.mkdir(parents=True, exist_ok=True)
            data = path.read_bytes()
            if name == 'updated' and not number % _UPDATED:
                data = _newer(data, source)
            target.write_bytes(data)
        made.append(work / f'{name}.raw')
        storeinputs.file_system(tree, made[-1], mib * 2)
        shutil.rmtree(tree)
    first, updated, third = made
    return Images(first, updated, third, _long(work, long_mib, seed))


class Disguised:
    """Reads a file as if it were another one like it.

    Each byte but 0 is replaced by another, always by the same: what was alike
    stays so, and it is compressed as well, but no chunk of it is known yet.
    So one image serves every measurement, and sites begin with nothing.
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
    """Reads so many random bytes, which no disk has to hold."""

    def __init__(self, size: int):
        self._left = size

    def read(self, size: int = -1) -> bytes:
        size = self._left if size < 0 else min(size, self._left)
        self._left -= size
        return os.urandom(size)
