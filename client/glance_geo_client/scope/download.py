# SPDX-License-Identifier: Apache-2.0
"""``image save`` with a scope: parallel downloads and failover between sites.

The standard command can neither resume at another site nor request ranges.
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
from glance_geo_client.scope.sites import Sites, run_parallel

_PIECE = 1 << 18
_RANGE = 16 << 20
_SOURCES = 8
"""Maximum number of sites read in parallel; each buffers one range in memory.
"""


class _NoSourceLeft(Exception):
    """All sites of the scope have failed."""


class _Download:
    """Iterates over an image's data in order, using the sites that still
    work.
    """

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

        results = run_parallel(read, list(starts))
        for name, result in results.items():
            if isinstance(result, Exception):
                self._sites.failed[name] = result
        yield from itertools.takewhile(
            lambda result: isinstance(result, bytes), results.values()
        )

    def _range(self, name: str, start: int, end: int) -> Iterator[bytes]:
        remaining = end - start
        is_part = remaining < self._size
        with self._sites[name].image_geo.request(
            'GET',
            self._path,
            params=self._query,
            headers={'Range': f'bytes={start}-{end - 1}'} if is_part else {},
            stream=True,
        ) as response:
            if response.status_code != (206 if is_part else 200):
                raise errors.Unavailable(
                    'the site did not send the requested byte range (HTTP '
                    f'{response.status_code})'
                )
            with contextlib.suppress(requests.RequestException):
                for piece in response.iter_content(_PIECE):
                    if len(piece) > remaining:
                        break
                    remaining -= len(piece)
                    yield piece
        if remaining:
            raise errors.Unavailable(
                f'the download was interrupted {remaining} bytes before the '
                'end of the requested range'
            )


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
        terminal.print_message(
            'The downloaded data was not verified, because the image has no '
            'checksum.'
        )
    elif digest.hexdigest() != expected:
        raise errors.ClientError(
            f"the downloaded data does not match the image's {algorithm} "
            'checksum: do not use it; save the image from a single site, '
            'and notify the operator'
        )


@contextlib.contextmanager
def _output(path: str | None) -> Iterator[BinaryIO]:
    """Open the output file, or stdout for None. Remove the file on failure."""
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
            f'cannot write {path} ({error.strerror}): choose another --file'
        ) from error


def run(command: Any, parsed_args: Any, sites: Sites) -> errors.Exit:
    """Run ``image save``, downloading from the selected sites.

    Failed sites are reported, but the command fails only if all sites fail.

    :returns: the exit status
    :raises ClientError: the checksum does not match, the file cannot be
        written, or the name refers to different images
    """

    def find(site: Any) -> Document:
        image = site.quick.image(parsed_args.image)
        if image['status'] not in ('active', 'deactivated'):
            raise errors.ClientError(
                f'cannot save image {parsed_args.image}, because the image '
                f'is {image["status"]}: save it when it is active'
            )
        if image['size'] is None:
            raise errors.ClientError(
                "cannot download from several sites, because the image's "
                "size is unknown: save it with --os-scope ''"
            )
        return image

    images = list(sites.run_on_selected(find).values())
    if not images:
        return sites.report_failure()
    if len({image['id'] for image in images}) > 1:
        raise errors.ClientError(
            f'the sites have different images named {parsed_args.image}: use '
            f'the ID, which "openstack image list" shows'
        )
    stores = getattr(parsed_args, 'store_preferences', None)
    query = {'prefer': ','.join(stores)} if stores else {}
    pieces: Any = _verified(_Download(sites, images[0], query), images[0])
    try:
        # Do not overwrite an existing file until the first data has been
        # received.
        first = next(pieces, b'')
        with contextlib.closing(pieces), _output(parsed_args.filename) as file:
            file.writelines(itertools.chain([first], pieces))
    except _NoSourceLeft:
        return sites.report_failure()
    sites.report()
    if sites.failed:
        terminal.print_message(
            'The complete image was saved from the other sites.'
        )
    return errors.Exit.DONE
