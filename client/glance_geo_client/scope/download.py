# SPDX-License-Identifier: Apache-2.0
"""``image save`` with a scope: from several sites, or from one after another.

The stock command can't go on where a site broke off, nor ask for ranges.
"""

import contextlib
import hashlib
import itertools
import os
import sys
from collections.abc import Iterator
from typing import Any, BinaryIO

import requests

from glance_geo_client import errors, terminal
from glance_geo_client.api import Document
from glance_geo_client.scope.sites import Sites, each

_PIECE = 1 << 18
_RANGE = 16 << 20
_SOURCES = 8
"""Sites that are read at once; a range from each is kept in memory."""


class _NoSourceLeft(Exception):
    """All sites of the scope have failed."""


class _Download:
    """An image's bytes in order, from whichever sites still give them."""

    def __init__(self, sites: Sites, image: Document, query: Document):
        self._sites, self._query = sites, query
        self._path = f'/images/{image["id"]}/file'
        self._size = image['size']

    def __iter__(self) -> Iterator[bytes]:
        offset, failed = 0, self._sites.failed
        while offset < self._size:
            names = [name for name in self._sites.chosen if name not in failed]
            if not names:
                raise _NoSourceLeft
            read = self._from_several if len(names) > 1 else self._from_one
            for piece in read(names[:_SOURCES], offset):
                offset += len(piece)
                yield piece

    def _from_one(self, names: list[str], offset: int) -> Iterator[bytes]:
        try:
            self._sites[names[0]].probe()
            yield from self._range(names[0], offset, self._size)
        except errors.ClientError as error:
            self._sites.failed[names[0]] = error

    def _from_several(self, names: list[str], offset: int) -> Iterator[bytes]:
        """Yield the next range from each site, up to the first that fails."""
        step = min(_RANGE, -(-(self._size - offset) // len(names)))
        starts = dict(
            zip(names, range(offset, self._size, step), strict=False)
        )

        def read(name: str) -> bytes:
            end = min(starts[name] + step, self._size)
            return b''.join(self._range(name, starts[name], end))

        found = each(read, list(starts))
        for name, its in found.items():
            if isinstance(its, Exception):
                self._sites.failed[name] = its
        yield from itertools.takewhile(
            lambda its: isinstance(its, bytes), found.values()
        )

    def _range(self, name: str, start: int, end: int) -> Iterator[bytes]:
        left = end - start
        is_part = left < self._size
        with self._sites[name].image_geo.request(
            'GET',
            self._path,
            params=self._query,
            headers={'Range': f'bytes={start}-{end - 1}'} if is_part else {},
            stream=True,
        ) as answer:
            if answer.status_code != (206 if is_part else 200):
                raise errors.Unavailable(
                    f'it did not send the data that was asked for (HTTP '
                    f'{answer.status_code})'
                )
            with contextlib.suppress(requests.RequestException):
                for piece in answer.iter_content(_PIECE):
                    if len(piece) > left:
                        break
                    left -= len(piece)
                    yield piece
        if left:
            raise errors.Unavailable('the download broke off')


def _verified(pieces: _Download, image: Document) -> Iterator[bytes]:
    algorithm, expected = image.get('os_hash_algo'), image.get('os_hash_value')
    if not expected or algorithm not in hashlib.algorithms_available:
        algorithm, expected = 'md5', image.get('checksum')
    digest = hashlib.new(str(algorithm), usedforsecurity=False)
    with terminal.bar('Saving', image['size']) as bar:
        for piece in pieces:
            digest.update(piece)
            bar.update(len(piece))
            yield piece
    if not expected:
        terminal.say('The data is not verified: the image has no checksum.')
    elif digest.hexdigest() != expected:
        raise errors.ClientError(
            f"the data does not match the image's {algorithm} checksum: do "
            f'not use it; save it from one site, and tell the operator'
        )


@contextlib.contextmanager
def _output(path: str | None) -> Iterator[BinaryIO]:
    """Open where the data goes; leave no file that is not the whole image."""
    if path is None:
        yield sys.stdout.buffer
        return
    try:
        with open(path, 'wb') as file:
            try:
                yield file
                file.flush()
            except BaseException:
                if os.path.isfile(path) and not os.path.islink(path):
                    os.unlink(path)
                raise
    except OSError as error:
        raise errors.ClientError(
            f'{path} can not be written ({error.strerror}): choose another '
            f'--file'
        ) from error


def run(command: Any, parsed_args: Any, sites: Sites) -> errors.Exit:
    """Save an image. Sites that fail are named, but only matter if all do."""

    def find(site: Any) -> Document:
        image = site.quick.image(parsed_args.image)
        if image['status'] not in ('active', 'deactivated'):
            raise errors.ClientError(
                f'the image is {image["status"]}: save it when it is active'
            )
        if image['size'] is None:
            raise errors.ClientError(
                "the image's size is unknown: save it with --os-scope ''"
            )
        return image

    found = list(sites.ask(find).values())
    if not found:
        return sites.give_up()
    if len({image['id'] for image in found}) > 1:
        raise errors.ClientError(
            f'the sites have different images named {parsed_args.image}: use '
            f'the ID, which "openstack image list" shows'
        )
    stores = getattr(parsed_args, 'store_preferences', None)
    query = {'prefer': ','.join(stores)} if stores else {}
    pieces: Any = _verified(_Download(sites, found[0], query), found[0])
    try:
        # A file that is there is kept until there is something to replace it.
        first = next(pieces, b'')
        with contextlib.closing(pieces), _output(parsed_args.filename) as file:
            file.writelines(itertools.chain([first], pieces))
    except _NoSourceLeft:
        return sites.give_up()
    sites.report()
    if sites.failed:
        terminal.say('The whole image was saved from the other sites.')
    return errors.Exit.DONE
