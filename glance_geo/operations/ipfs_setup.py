# SPDX-License-Identifier: Apache-2.0
"""Making a node of IPFS that talks to this operator's sites only."""

import dataclasses
import json
import os
import shutil
import subprocess
from collections.abc import Sequence
from pathlib import Path

from glance_geo.core import errors
from glance_geo.disk import ownership
from glance_geo.store.ipfs import kubo_config

_KEY_BEGINS = '/key/swarm/psk/1.0.0/'


@dataclasses.dataclass(frozen=True)
class Wanted:
    """Settings of a private Kubo. None leaves a setting as it is, or at its
    default.

    :ivar repo: its folder
    :ivar program: path or name of Kubo's program
    :ivar swarm_key: file with the key of the private network
    :ivar new_swarm_key: make that key
    :ivar api: multiaddr of the RPC
    :ivar listen: multiaddrs at which other nodes reach this one
    :ivar announce: multiaddrs that they are told instead; empty: none
    :ivar peers: the other sites' nodes, as ``…/p2p/<id>``; those that are
        configured already stay
    :ivar auth_file: with the secret that the RPC wants; made if need be
    :ivar storage_max: such as ``500GB``
    """

    repo: Path
    program: str | None = None
    swarm_key: Path | None = None
    new_swarm_key: bool = False
    api: str | None = None
    listen: Sequence[str] | None = None
    announce: Sequence[str] | None = None
    peers: Sequence[str] = ()
    auth_file: Path | None = None
    storage_max: str | None = None


@dataclasses.dataclass(frozen=True)
class PrivateNode:
    """A node of a private network, as it is configured.

    :ivar peers: the ids of the others
    :ivar listen: its multiaddrs, to be passed to the others
    :ivar swarm_key: the file with the network's key
    :ivar ipfs_api: the address of its RPC, for the option of this name
    :ivar start: the command that starts it
    :ivar is_new: it was not there before
    """

    peer_id: str
    peers: Sequence[str]
    listen: Sequence[str]
    repo: Path
    swarm_key: Path
    ipfs_api: str
    start: str
    is_new: bool


def make_private(wanted: Wanted) -> PrivateNode:
    """Make, or change, a Kubo that talks to this operator's sites only. May be
    repeated.

    :raises ConfigurationInvalid: saying what is wrong or missing
    """
    peers = dict(kubo_config.parse_peer(text) for text in wanted.peers)
    program = _program(wanted.program)
    config = wanted.repo / 'config'
    key = _swarm_key(wanted)
    is_new = not config.exists()
    if is_new:
        _init(program, wanted.repo)
    made = kubo_config.make_private(
        json.loads(config.read_text()),
        wanted.api,
        wanted.listen,
        wanted.announce,
        peers,
        _secret(wanted.auth_file),
        wanted.storage_max,
    )
    _write(config, json.dumps(made, indent=2))
    name = made['Identity']['PeerID']
    return PrivateNode(
        name,
        [its['ID'] for its in made['Peering']['Peers']],
        [f'{address}/p2p/{name}' for address in made['Addresses']['Swarm']],
        wanted.repo,
        key,
        _with_http(made['Addresses']['API']),
        f'IPFS_PATH={wanted.repo} LIBP2P_FORCE_PNET=1 IPFS_TELEMETRY=off '
        f'{program} daemon',
        is_new,
    )


def _program(name: str | None) -> str:
    found = shutil.which(name or 'ipfs')
    if found is None:
        raise errors.ConfigurationInvalid(
            f'{name or "ipfs"} is not there: install Kubo, or name the '
            f'program with --ipfs'
        )
    return found


def _init(program: str, repo: Path) -> None:
    done = subprocess.run(
        [program, 'init', '--empty-repo'],
        capture_output=True,
        text=True,
        env={**os.environ, 'IPFS_PATH': str(repo)},
        **ownership.run_as_owner(repo),
    )
    if done.returncode:
        raise errors.ConfigurationInvalid(
            f'{program} init: {done.stderr.strip()}'
        )


def _with_http(api: str | list[str]) -> str:
    """Return an address of the RPC as ``ipfs_api`` takes it."""
    first = api if isinstance(api, str) else api[0]
    return first if first.startswith('/unix/') else f'{first}/http'


def _write(path: Path, text: str, mode: int = 0o600) -> None:
    """Write a file that others may not read, whole or not at all."""
    new = path.with_name(f'{path.name}.new')
    with open(new, 'w', opener=ownership.opener_with_mode(mode)) as file:
        file.write(text)
        file.flush()
        os.fsync(file.fileno())
    new.replace(path)


def _swarm_key(wanted: Wanted) -> Path:
    """Put the network's key into a node's folder, and return its file."""
    target = wanted.repo / 'swarm.key'
    ownership.make_directory(wanted.repo, 0o700)
    if wanted.swarm_key is not None:
        text = _read_key(wanted.swarm_key)
        if not (target.exists() and target.samefile(wanted.swarm_key)):
            _write(target, text)
    elif wanted.new_swarm_key:
        if target.exists():
            raise errors.ConfigurationInvalid(
                f'{target} is there already: leave --new-swarm-key out'
            )
        _write(target, kubo_config.generate_swarm_key())
    elif not target.exists():
        raise errors.ConfigurationInvalid(
            'a private network needs a key: at the first site '
            '--new-swarm-key, at the others --swarm-key with a copy of that'
        )
    return target


def _read_key(path: Path) -> str:
    try:
        text = path.read_text()
    except OSError as error:
        raise errors.ConfigurationInvalid(
            f'--swarm-key {path}: {error.strerror}'
        ) from error
    if not text.startswith(_KEY_BEGINS):
        raise errors.ConfigurationInvalid(
            f'--swarm-key {path}: not a swarm key'
        )
    return text


def _secret(path: Path | None) -> str:
    """Return the secret that the RPC wants, made if need be."""
    if path is None:
        return ''
    if not path.exists():
        # Its group may read the file, since Glance has to.
        _write(path, kubo_config.generate_bearer_secret() + '\n', 0o640)
    return path.read_text().strip()
