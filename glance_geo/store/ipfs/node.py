# SPDX-License-Identifier: Apache-2.0
"""The operations that glance_geo performs on an IPFS node (Kubo).

Callers must verify the output of ``stream``: if a block is missing, Kubo ends
the stream early without an error.
"""

from __future__ import annotations

import functools
import math
import time
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import closing, contextmanager
from typing import Any

from glance_geo.core import errors
from glance_geo.core.ipfs import cids
from glance_geo.core.ipfs.cids import CID
from glance_geo.core.transfer.silence import Silence
from glance_geo.store.ipfs.rpc import NOT_FOUND, NodeRPC

PIN = 'glance-geo'
"""The prefix of the names of all pins that glance_geo creates."""
_ADD = {
    'raw-leaves': 'true',
    'cid-version': '1',
    'hash': 'sha2-256',
    'chunker': 'size-1048576',
}
# IPFS nodes do not exchange the empty block (Kubo 0.43).
_EMPTY = cids.of_leaf(b'')
# Extra seconds that let Kubo report a missing block before the client times
# out.
_MARGIN = 5.0
# Bytes; more than connected peers exchange in a few seconds without blocks.
_IDLE_TRAFFIC = 32 * 1024
_FIRST_RETRY_SECONDS = 4.0
# Timeout multiplier: garbage collection or a slow disk delays an upload's
# response.
_UPLOAD_TIMEOUT_FACTOR = 10


class IPFSNode(NodeRPC):
    """A client for the files, blocks and pins of one IPFS node.

    The constructor takes the multiaddr of the node's RPC API, its credentials,
    a CA file and a timeout. Every call can raise ``Unreachable`` (no response
    in time), ``PeerRefused`` (credentials rejected), ``StoreFull`` (disk full)
    or ``IPFSFailed`` (any other error response).
    """

    # -- the node ---------------------------------------------------------
    def identity(self) -> dict[str, Any]:
        """Return the IPFS node's ``id`` response, including ``ID`` and
        ``AgentVersion``.
        """
        return self._call('/id')[0]

    def state(self) -> dict[str, Any]:
        """Return the IPFS node's address, repository size and limit in bytes,
        and peer count.
        """
        used, max_bytes = self.space()
        return {
            'address': self.address,
            'repository_bytes': used,
            'repository_limit': max_bytes,
            'peers': len(self.peers()),
        }

    def space(self) -> tuple[int, int]:
        """Return (used bytes, maximum bytes) of the IPFS repository."""
        stats = self._call('/repo/stat', size_only=True)[0]
        return stats['RepoSize'], stats['StorageMax']

    def collect(self) -> int:
        """Run the IPFS node's garbage collection, and return the number of
        blocks removed.
        """
        # No timeout, because the duration depends on the repository's size.
        return sum(
            'Key' in response
            for response in self._call('/repo/gc', timeout=math.inf)
        )

    def peers(self) -> list[str]:
        """Return the sorted ids of the peers that the IPFS node is connected
        to.
        """
        return sorted(
            {
                peer['Peer']
                for response in self._call('/swarm/peers')
                for peer in response['Peers'] or ()
            }
        )

    @functools.cached_property
    def _silence(self) -> Silence:
        return Silence()

    def silent_seconds(self) -> float:
        """Return for how long the node has received next to nothing from its
        peers. Only the time between frequent calls counts.
        """
        received = self._call('/stats/bw', timeout=_MARGIN)[0]['TotalIn']
        return self._silence.observe(
            received // _IDLE_TRAFFIC, time.monotonic()
        )

    def reconnect(self) -> int:
        """Connect the IPFS node to its configured peers that are disconnected.

        Kubo reconnects automatically, but after an outage only every ten
        minutes.

        :returns: number of peers that were reconnected
        """
        reconnected = 0
        connected = set(self.peers())
        for response in self._call('/swarm/peering/ls'):
            for peer in response['Peers'] or ():
                if peer['ID'] in connected:
                    continue
                for address in peer['Addrs'] or ():
                    try:
                        self._call(
                            '/swarm/connect',
                            f'{address}/p2p/{peer["ID"]}',
                            timeout=_MARGIN,
                        )
                        reconnected += 1
                        break
                    except errors.GeoError:
                        continue  # The caller detects an unreachable peer.
        return reconnected

    # -- files ------------------------------------------------------------
    def add(self, pieces: Iterable[bytes], name: str) -> CID:
        """Store a byte stream as a pinned IPFS file of 1 MiB blocks, and
        return its CID.

        :param name: name of the pin
        :raises CIDInvalid: the node returned a CID that is malformed or
            unsupported
        """
        responses = self._upload(
            '/add',
            pieces,
            timeout=_UPLOAD_TIMEOUT_FACTOR * self.timeout,
            pin=True,
            pin_name=name,
            quieter=True,
            progress=False,
            **_ADD,
        )
        return cids.parse(responses[-1]['Hash'])

    def stream(
        self, cid: CID, offset: int, length: int
    ) -> Generator[bytes, None, None]:
        """Yield a byte range of an IPFS file; the data is unverified and may
        end early.
        """
        # The client's ``cat`` is not used, because its options override the
        # range.
        return self._pieces('/cat', str(cid), offset=offset, length=length)

    # -- blocks -----------------------------------------------------------
    def block(self, cid: CID) -> bytes:
        """Return the data of an IPFS block, verified against its CID.

        :raises ChunkMissing: the block was not found before the timeout
        :raises ChunkCorrupt: the data does not match the CID
        """
        if cid == _EMPTY:
            return b''
        missing: Exception | None = None
        for attempt_timeout in _attempt_timeouts(self.timeout):
            try:
                return self._get(cid, attempt_timeout)
            except errors.ChunkMissing as error:
                missing = error
        raise errors.ChunkMissing(
            f'IPFS node {self.address}: block {cid} was not found '
            f'within {self.timeout:g} s'
        ) from missing

    def _get(self, cid: CID, attempt_timeout: float) -> bytes:
        """Make one request for a block, and verify the result."""
        data = bytearray()
        try:
            for piece in self._pieces(
                '/block/get',
                str(cid),
                extra_timeout=_MARGIN,
                timeout=f'{attempt_timeout:g}s',
            ):
                data += piece
                if len(data) > cids.BLOCK_MAXIMUM:
                    raise errors.ChunkCorrupt(
                        f'IPFS node {self.address} sent more than the '
                        f'maximum block size for block {cid}'
                    )
        except errors.IPFSFailed as error:
            raise errors.ChunkMissing(str(error)) from error
        except errors.Unreachable as error:
            if NOT_FOUND not in str(error):
                raise
            raise errors.ChunkMissing(str(error)) from error
        cids.verify(cid, data)
        return bytes(data)

    # -- pins -------------------------------------------------------------
    def pin(
        self,
        cid: CID,
        name: str,
        stopped: Callable[[], bool] = lambda: False,
        on_progress: Callable[[int], None] = lambda count: None,
    ) -> None:
        """Download a block and its descendants, and pin them against garbage
        collection.

        :param name: name of the pin
        :param stopped: polled regularly; return True to abort
        :param on_progress: called with the number of bytes available so far
        :raises ChunkMissing: no data arrived for the duration of the timeout,
            or the call was aborted
        """
        if cid == _EMPTY:
            self.add(iter(()), name)
            return
        present_bytes = -1
        timeouts = _attempt_timeouts(self.timeout)
        while (attempt_timeout := next(timeouts, None)) is not None:
            new_present_bytes = self._pin_once(
                cid, name, present_bytes, attempt_timeout, stopped, on_progress
            )
            if new_present_bytes is None:
                return
            if stopped():
                break
            if (
                new_present_bytes > present_bytes
            ):  # Progress restarts the timeout.
                present_bytes, timeouts = (
                    new_present_bytes,
                    _attempt_timeouts(self.timeout),
                )
        raise errors.ChunkMissing(
            f'IPFS node {self.address}: cannot find all blocks of {cid}; '
            f'{max(present_bytes, 0)} bytes are present, and no data arrived '
            f'for {self.timeout:g} s'
        )

    def _pin_once(
        self,
        cid: CID,
        name: str,
        present_bytes: int,
        attempt_timeout: float,
        stopped: Callable[[], bool],
        on_progress: Callable[[int], None],
    ) -> int | None:
        """Make one pin request; return None on success, or the bytes present
        if it stalls.
        """
        last_progress = time.monotonic()
        with closing(
            self._stream_json('/pin/add', str(cid), name=name, progress=True)
        ) as messages:
            for message in messages:
                if 'Pins' in message:
                    return None
                now = time.monotonic()
                if message.get('Bytes', 0) > present_bytes:
                    present_bytes, last_progress = message['Bytes'], now
                    on_progress(present_bytes)
                if stopped() or now - last_progress > attempt_timeout:
                    break
        return present_bytes

    def unpin(self, cid: CID) -> None:
        """Remove the pin of a CID; does nothing if it is not pinned."""
        with _ignoring('not pinned'):
            self._call('/pin/rm', str(cid))

    def pins(self) -> dict[str, str]:
        """Return CID -> pin name for all recursive pins of the IPFS node."""
        pin_names: dict[str, str] = {}
        for response in self._call(
            '/pin/ls', type='recursive', names=True, stream=True
        ):
            pin_names[response['Cid']] = response.get('Name', '')
        return pin_names

    def is_pinned(self, cid: CID) -> bool:
        """Return True if the IPFS node has a recursive pin for the CID."""
        with _ignoring('not pinned'):
            self._call('/pin/ls', str(cid), type='recursive')
            return True
        return False

    # -- mutable file system (MFS) ----------------------------------------
    def entries(self, directory: str) -> list[str]:
        """List a directory of the node's mutable file system (MFS); empty if
        it is missing.
        """
        responses = []
        with _ignoring('does not exist'):
            responses = self._call('/files/ls', directory, U=True)
        return [
            entry['Name']
            for response in responses
            for entry in response['Entries'] or ()
        ]

    def link(self, cid: CID, path: str) -> None:
        """Link a CID at a path in the node's mutable file system (MFS).

        The link protects the content from garbage collection. An existing path
        is left unchanged.
        """
        with _ignoring('already has entry'):
            self._call('/files/cp', f'/ipfs/{cid}', path, parents=True)

    def make_directory(self, path: str) -> None:
        """Create a directory and its parents in the node's mutable file system
        (MFS).
        """
        self._call('/files/mkdir', path, parents=True)

    def unlink(self, path: str) -> None:
        """Remove a path from the node's mutable file system (MFS), if it
        exists.
        """
        with _ignoring('does not exist'):
            self._call('/files/rm', path, recursive=True)


@contextmanager
def _ignoring(text: str) -> Iterator[None]:
    """Suppress an error of the node whose message contains ``text``.

    Kubo's API has no error codes for these cases.
    """
    try:
        yield
    except errors.IPFSFailed as error:
        if text not in str(error):
            raise


def _attempt_timeouts(limit: float) -> Iterator[float]:
    """Yield doubling per-attempt timeouts, in seconds, that add up to
    ``limit``.

    Bitswap sometimes drops a request and retries only a minute later, but it
    answers a repeated request immediately.
    """
    yield (timeout := min(_FIRST_RETRY_SECONDS, limit))
    while (limit := limit - timeout) > 0:
        timeout = min(2 * timeout, limit)
        yield timeout
