# SPDX-License-Identifier: Apache-2.0
"""The images that the store benchmark writes and reads."""

import dataclasses
import os
import random
import shutil
import subprocess
import sys
from pathlib import Path

from benchlib import Unavailable

_BLOCK = 64 * 1024
_ZEROS = bytes(_BLOCK)
_TOOLS = Path(__file__).resolve().parents[1]
_NAMES = ('minimal', 'python', 'web', 'web-updated')
_COMPRESSED = 'python-qcow2-compressed'
# Free MiB per image, so that a quarter of it is non-zero, as in the cloud
# images that distributions publish.
_FREE = 448


@dataclasses.dataclass(frozen=True)
class Inputs:
    """The input files of the store benchmark.

    :ivar first: the image that is stored before ``updated``
    :ivar all: the set of images whose stored sizes are compared
    """

    raw: Path
    first: Path
    updated: Path
    dense: Path
    qcow2: Path | None
    all: list[Path]


def _dense(source, path, seed):
    """Write an image's non-zero blocks, mixed with 25 % random blocks."""
    rng = random.Random(seed)
    with open(source, 'rb') as file, open(path, 'wb') as out:
        number = 0
        while block := file.read(_BLOCK):
            if block != _ZEROS[: len(block)]:
                out.write(block)
                number += 1
                if number % 3 == 0:
                    out.write(rng.randbytes(_BLOCK))


def make(directory, names, options=()):
    """Return the paths of tools/make-images images, building missing ones.

    :param options: further arguments of tools/make-images
    :raises Unavailable: the images cannot be built on this machine
    """
    result = subprocess.run(
        [
            sys.executable,
            str(_TOOLS / 'make-images'),
            '--dir',
            str(directory),
            *options,
            *names,
        ],
        capture_output=True,
        text=True,
    )
    if result.returncode:
        raise Unavailable(result.stderr.strip().splitlines()[-1])
    return [
        directory / f'{name}.{"qcow2" if "qcow2" in name else "raw"}'
        for name in names
    ]


def debian(directory, work, seed):
    """Return Debian input images, building them if necessary.

    :raises Unavailable: the images cannot be built on this machine
    """
    paths = make(directory, (*_NAMES, _COMPRESSED), ('--extra', str(_FREE)))
    web, updated = (paths[_NAMES.index(n)] for n in ('web', 'web-updated'))
    dense = work / 'dense.raw'
    _dense(web, dense, seed)
    return Inputs(web, web, updated, dense, paths[-1], paths)


def system_files(most, largest=1 << 40):
    """Return system files of this machine with up to ``most`` bytes in total.

    :param largest: maximum size of one file, in bytes
    """
    paths, total = [], 0
    for path in sorted(Path('/usr/bin').iterdir()) + sorted(
        Path('/usr/lib/python3').rglob('*')
    ):
        if (
            path.is_file()
            and not path.is_symlink()
            and os.access(path, os.R_OK)
            and path.stat().st_size <= largest
        ):
            total += path.stat().st_size
            if total > most:
                break
            paths.append(path)
    return paths


def file_system(tree, path, mib):
    """Build an ext4 image of a directory.

    :raises Unavailable: e2fsprogs is not installed
    """
    mke2fs = shutil.which(
        'mke2fs', path=f'{os.environ["PATH"]}:/sbin:/usr/sbin'
    )
    if not mke2fs:
        raise Unavailable('mke2fs is not installed (e2fsprogs)')
    subprocess.run(
        [mke2fs, '-q', '-t', 'ext4', '-d', str(tree), str(path), f'{mib}M'],
        check=True,
        stdout=subprocess.DEVNULL,
    )


def local(work, mib, seed):
    """Return inputs built from this machine's files.

    :raises Unavailable: e2fsprogs is not installed
    """
    tree, raw = work / 'tree', work / 'local.raw'
    tree.mkdir()
    for path in system_files(mib << 20):
        target = tree / path.relative_to('/')
        target.parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(path, target)
    file_system(tree, raw, mib * 3)
    shutil.rmtree(tree)
    updated, dense = work / 'local-updated.raw', work / 'dense.raw'
    rng = random.Random(seed)
    shutil.copyfile(raw, updated)
    with open(updated, 'r+b') as file:
        for _ in range(40):
            file.seek(rng.randrange(mib << 20))
            file.write(rng.randbytes(rng.randrange(1, 300_000)))
    _dense(raw, dense, seed)
    return Inputs(raw, raw, updated, dense, None, [raw, updated])
