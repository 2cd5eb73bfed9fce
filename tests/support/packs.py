# SPDX-License-Identifier: Apache-2.0
"""What lies in a chunk store's packs, and damaging it."""

import io

from glance_geo.store.chunks import check, compression, packs
from tests.support import chunks
from tests.support.chunks import IMAGE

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


def flip_data(folder, data, *places):
    """Damage an image where it is stored: no other one in the same pack.

    :param data: incompressible, so that packs have it as it is
    :param places: where in the data
    """
    for at in places:
        part = data[at : at + 32]
        found = [
            (path, path.read_bytes().find(part)) for path in folder.iterdir()
        ]
        path, place = max(found, key=lambda each: each[1])
        assert place >= 0, f'byte {at} is in no pack'
        flip(path, place)


def entry_at(store, number=0):
    """Return (pack file, entry) of one of a store's image chunks."""
    (path,) = store.pack_files()
    found = [e for e in packs.entries(path) if e.kind == packs.DATA]
    return path, found[number]


def names_of(view):
    return [name for names, _ in view.walk() for name in names]


def copied(source, target, manifest, image=IMAGE, to=THIRD):
    """Copy a manifest's chunks as a fetch does."""
    target.add_replica(to, manifest, '')
    view = source.view([image], manifest)
    found, _ = view.load(names_of(view))
    session = target.session()
    for name, data in found.items():
        session.put(name, *compression.compress(data), len(data))
    session.commit()
