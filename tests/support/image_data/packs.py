# SPDX-License-Identifier: Apache-2.0
"""Inspect and corrupt the packs of a chunk store."""

import io

from glance_geo.core.images import compression
from glance_geo.store.chunks import check, packs
from tests.support.image_data import chunks
from tests.support.image_data.chunks import IMAGE

store = chunks.store  # a fixture

THIRD = '11111111-2222-3333-4444-777777777777'


def upload_as(store, data, image, project, nonce='0' * 16):
    from glance_geo.store.upload import upload

    return upload(
        store,
        image,
        nonce,
        io.BytesIO(data),
        len(data),
        'sha512',
        project=project,
    )


def problems(store, **arguments):
    return [(p.kind, p.text) for p in check.check(store, **arguments)]


def flip(path, at, bit=0x10):
    with open(path, 'r+b') as file:
        file.seek(at)
        value = file.read(1)[0]
        file.seek(at)
        file.write(bytes([value ^ bit]))


def flip_data(directory, data, *places):
    """Corrupt one image's data without affecting others in the same pack.

    :param data: the image data; incompressible, so that packs store it
        verbatim
    :param places: offsets in the data
    """
    for at in places:
        part = data[at : at + 32]
        matches = [
            (path, path.read_bytes().find(part))
            for path in directory.iterdir()
        ]
        path, place = max(matches, key=lambda match: match[1])
        assert place >= 0, f'byte {at} is in no pack'
        flip(path, place)


def entry_at(store, number=0):
    """Return (pack file, entry) of one of a store's image chunks."""
    (path,) = store.pack_files()
    entries = [e for e in packs.entries(path) if e.kind == packs.DATA]
    return path, entries[number]


def names_of(view):
    return [name for names, _ in view.walk() for name in names]


def copied(source, target, manifest, image=IMAGE, to=THIRD):
    """Copy a manifest's chunks as a fetch does."""
    target.add_replica(to, manifest, '')
    view = source.view([image], manifest)
    loaded, _ = view.load(names_of(view))
    session = target.session()
    for name, data in loaded.items():
        session.put(name, *compression.compress(data), len(data))
    session.commit()
