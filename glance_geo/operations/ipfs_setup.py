# SPDX-License-Identifier: Apache-2.0
"""Configures a Kubo (IPFS) node for a private network of the operator's
sites.
"""

import dataclasses
import json
import os
import shutil
import subprocess
from collections.abc import Sequence
from pathlib import Path

from glance_geo.core import errors
from glance_geo.disk import ownership
from glance_geo.disk.atomic_write import write_file
from glance_geo.store.ipfs import kubo_config

_KEY_PREFIX = '/key/swarm/psk/1.0.0/'


@dataclasses.dataclass(frozen=True)
class KuboSettings:
    """Settings for a Kubo (IPFS) node in a private network.

    None leaves a setting unchanged, or at its default for a new node.

    :ivar repo: directory of the Kubo repository
    :ivar program: path or name of the Kubo executable
    :ivar swarm_key: file that contains the private network's key
    :ivar new_swarm_key: generate a new network key
    :ivar api: multiaddr of the RPC API
    :ivar listen: multiaddrs on which the node accepts peers
    :ivar announce: multiaddrs to advertise instead of ``listen``; may be empty
    :ivar peers: other sites' nodes to add, as multiaddrs that end in
        ``/p2p/<id>``
    :ivar auth_file: file with the RPC API's secret; created if it is missing
    :ivar storage_max: repository size limit, such as ``500GB``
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
    """The resulting configuration of a Kubo (IPFS) node in a private network.

    :ivar peers: peer IDs of the other nodes
    :ivar listen: the node's multiaddrs, to be configured at the other nodes
    :ivar swarm_key: file that contains the private network's key
    :ivar ipfs_api: RPC address, as a value for the ``ipfs_api`` option
    :ivar start: shell command that starts the node
    :ivar is_new: the repository was created by this call
    """

    peer_id: str
    peers: Sequence[str]
    listen: Sequence[str]
    repo: Path
    swarm_key: Path
    ipfs_api: str
    start: str
    is_new: bool


def make_private(settings: KuboSettings) -> PrivateNode:
    """Create or reconfigure a Kubo (IPFS) repository for a private network.

    Safe to run again, except with ``new_swarm_key``.

    :raises ConfigurationInvalid: Kubo is not installed, the network key is
        missing, or a setting is invalid
    """
    peers = dict(kubo_config.parse_peer(text) for text in settings.peers)
    program = _find_program(settings.program)
    config = settings.repo / 'config'
    key = _install_swarm_key(settings)
    is_new = not config.exists()
    if is_new:
        _init(program, settings.repo)
    new_config = kubo_config.make_private(
        json.loads(config.read_text()),
        settings.api,
        settings.listen,
        settings.announce,
        peers,
        _ensure_secret(settings.auth_file),
        settings.storage_max,
    )
    _write(config, json.dumps(new_config, indent=2))
    name = new_config['Identity']['PeerID']
    return PrivateNode(
        name,
        [peer['ID'] for peer in new_config['Peering']['Peers']],
        [
            f'{address}/p2p/{name}'
            for address in new_config['Addresses']['Swarm']
        ],
        settings.repo,
        key,
        _with_http(new_config['Addresses']['API']),
        f'IPFS_PATH={settings.repo} LIBP2P_FORCE_PNET=1 IPFS_TELEMETRY=off '
        f'{program} daemon',
        is_new,
    )


def _find_program(name: str | None) -> str:
    path = shutil.which(name or 'ipfs')
    if path is None:
        raise errors.ConfigurationInvalid(
            f'cannot find the program {name or "ipfs"}: install Kubo, or '
            'specify its path with --ipfs'
        )
    return path


def _init(program: str, repo: Path) -> None:
    process = subprocess.run(
        [program, 'init', '--empty-repo'],
        capture_output=True,
        text=True,
        env={**os.environ, 'IPFS_PATH': str(repo)},
        **ownership.run_as_owner(repo),
    )
    if process.returncode:
        raise errors.ConfigurationInvalid(
            f'"{program} init" failed: {process.stderr.strip()}'
        )


def _with_http(api: str | list[str]) -> str:
    """Return an RPC address in the form that the ``ipfs_api`` option
    expects.
    """
    first = api if isinstance(api, str) else api[0]
    return first if first.startswith('/unix/') else f'{first}/http'


def _write(path: Path, text: str, mode: int = 0o600) -> None:
    """Write a file atomically, with restricted permissions."""
    write_file(path, text.encode(), mode)


def _install_swarm_key(settings: KuboSettings) -> Path:
    """Install the private network's key in the repository, and return its
    path.
    """
    target = settings.repo / 'swarm.key'
    ownership.make_directory(settings.repo, 0o700)
    if settings.swarm_key is not None:
        text = _read_key(settings.swarm_key)
        if not (target.exists() and target.samefile(settings.swarm_key)):
            _write(target, text)
    elif settings.new_swarm_key:
        if target.exists():
            raise errors.ConfigurationInvalid(
                f'{target} already exists: omit --new-swarm-key to keep '
                'using it'
            )
        _write(target, kubo_config.generate_swarm_key())
    elif not target.exists():
        raise errors.ConfigurationInvalid(
            'a private IPFS network needs a key: use --new-swarm-key at the '
            'first site, and --swarm-key with a copy of that key at the '
            'other sites'
        )
    return target


def _read_key(path: Path) -> str:
    try:
        text = path.read_text()
    except OSError as error:
        raise errors.ConfigurationInvalid(
            f'cannot read --swarm-key {path}: {error.strerror}'
        ) from error
    if not text.startswith(_KEY_PREFIX):
        raise errors.ConfigurationInvalid(
            f'--swarm-key {path} is not a swarm key: use a copy of swarm.key '
            'from the first site'
        )
    return text


def _ensure_secret(path: Path | None) -> str:
    """Return the RPC API's secret, creating the file if it is missing."""
    if path is None:
        return ''
    if not path.exists():
        # The file is group-readable because glance-api needs the secret.
        _write(path, kubo_config.generate_bearer_secret() + '\n', 0o640)
    return path.read_text().strip()
