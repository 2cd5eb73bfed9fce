# SPDX-License-Identifier: Apache-2.0
"""Images whose blocks travel in each of the encodings."""

from tests.support.cloud.replicas import create_and_read
from tests.support.image_data import qcow2_images

ENCODINGS = 'compressed', 'delta', 'qcow2-delta'
"""The encoded forms of a block, as ``image show`` names them."""


def create(cloud, home, rng, encoding, size):
    """Upload an image, after a base that all other nodes have read.

    :param encoding: the form in which a node with ``transfer_encoding =
        smallest`` receives the image. ``stored`` gives random data.
    :param size: the approximate number of bytes that the image stores
    :returns: the image's ID and its data
    """
    if encoding == 'stored':
        data = rng.randbytes(size)
    elif encoding == 'compressed':
        # Only a window that spans several chunks finds the repetitions.
        part = rng.randbytes(200_000)
        repeated = bytearray((part * (size // len(part) + 1))[:size])
        repeated[::4099] = rng.randbytes(len(repeated[::4099]))
        data = bytes(repeated)
    else:
        convert = _unhex if encoding == 'delta' else qcow2_images.compress
        disk = qcow2_images.disk(rng, 2 * size)
        others = [node for node in cloud if node is not home]
        create_and_read(cloud, home, convert(disk), *others)
        data = convert(qcow2_images.update(rng, disk, 0.3))
    return home.images.create(data), data


def _unhex(disk):
    return bytes.fromhex(disk.decode())
