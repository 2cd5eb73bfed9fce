# SPDX-License-Identifier: Apache-2.0
"""Debian 13 machines under systemd-nspawn, on an isolated network.

Overlay layers that contain only downloaded packages are cached in
``.cache/roots``. Remove that directory to get Debian's current packages.
"""

import contextlib
import fcntl
import hashlib
import os
import shutil
import subprocess
import tempfile
from pathlib import Path

import pytest

from tests import ROOT
from tests.support.servers.servers import until

CACHE = ROOT / '.cache' / 'roots'
# The packages of a minimal installation with an SSH server.
_PACKAGES = 'systemd-sysv,dbus,ca-certificates,iproute2,procps,openssh-server'
_TRUSTED = '/etc/ssl/certs/ca-certificates.crt'
_PATH = '/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin'
# These mounts are private, and disappear with the machine. Debian 13's systemd
# requires pure cgroup v2, even on a host that has both versions.
_START = """
echo $$ > "$CGROUP/cgroup.procs"
[ -e /sys/fs/cgroup/cgroup.controllers ] ||
    mount --bind /sys/fs/cgroup/unified /sys/fs/cgroup
mount --mkdir -t tmpfs tmpfs /run/systemd/nspawn
mount -t overlay overlay -o "lowerdir=$LAYERS,upperdir=disk,workdir=work" root
exec systemd-nspawn --quiet --directory root --register=no --keep-unit \
    --console=pipe --link-journal=no --resolv-conf=copy-host \
    --timezone=off --capability=CAP_NET_ADMIN "$@"
"""
# Variables and the working directory last from one block to the next, as they
# do in a terminal.
_SHELL = """
cd; [ ! -e /run/typed ] || . /run/typed
trap '{ export -p; echo "cd $PWD"; } > /run/typed' EXIT
set -e -o pipefail
"""


def skip_if_unavailable():
    """Skip the test on a host that can't run such machines."""
    if os.geteuid():
        pytest.skip('machines of systemd-nspawn need root')
    if not all(map(shutil.which, ('mmdebstrap', 'systemd-nspawn', 'ip'))):
        pytest.skip('apt-get install mmdebstrap systemd-container iproute2')


def _run(*command, **options):
    return subprocess.check_output(command, text=True, **options)


def cached(recipe: str, make) -> Path:
    """Return a layer; ``make(path)`` fills ``path/disk`` at first use."""
    layer = CACHE / hashlib.sha256(recipe.encode()).hexdigest()[:12]
    CACHE.mkdir(parents=True, exist_ok=True, mode=0o700)
    # Another test process may need the same layer at the same time.
    with layer.with_suffix('.lock').open('w') as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not layer.exists():
            with tempfile.TemporaryDirectory(dir=CACHE) as directory:
                make(Path(directory))
                Path(directory, 'disk').rename(layer)
    return layer


def debian() -> Path:
    """Return the layer that has a bare Debian 13."""
    command = [
        'mmdebstrap',
        '--variant=apt',
        '--dpkgopt=force-unsafe-io',
        f'--include={_PACKAGES}',
        '--customize-hook=rm "$1/etc/hostname"',
        '--customize-hook=echo 127.0.0.1 localhost > "$1/etc/hosts"',
        'trixie',
    ]
    return cached(str(command), lambda to: _run(*command, to / 'disk'))


def copy_source(to: Path) -> None:
    """Copy the working tree, without what git ignores."""
    names = _run('git', 'ls-files', '-coz', '--exclude-standard', cwd=ROOT)
    for name in filter(None, names.split('\0')):
        if os.path.lexists(ROOT / name):
            (to / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, to / name, follow_symlinks=False)


class Network(contextlib.ExitStack):
    """An isolated bridge for 192.0.2.0/24. Closing it stops its machines."""

    def __init__(self):
        super().__init__()
        self._made = 0
        self._switch = self._namespace()
        self._ip(self._switch, 'link add switch up type bridge')

    def _namespace(self):
        self._made += 1
        name = f'guide-{os.getpid()}-{id(self):x}-{self._made}'
        _run('ip', 'netns', 'add', name)
        self.callback(_run, 'ip', 'netns', 'delete', name)
        return name

    @staticmethod
    def _ip(namespace, *lines):
        _run('ip', '-n', namespace, '-batch', '-', input='\n'.join(lines))

    def plug(self, number: int) -> str:
        """Return a new network namespace with the address 192.0.2.NUMBER."""
        name = self._namespace()
        self._ip(
            self._switch,
            f'link add port{number} type veth peer name eth0 netns {name}',
            f'link set port{number} master switch up',
        )
        self._ip(
            name,
            f'address add 192.0.2.{number}/24 dev eth0',
            'link set eth0 up',
            'link set lo up',
        )
        return name


def _own_cgroup():
    mount = _run('findmnt', '-nft', 'cgroup2', '-o', 'TARGET').strip()
    own = Path('/proc/self/cgroup').read_text().partition('0::/')[2].strip()
    return Path(mount, own)


class Machine:
    """A running machine, whose writes go to ``directory/disk``.

    :param layers: the lower overlay directories, topmost first
    :param runs: arguments of systemd-nspawn
    """

    def __init__(
        self, network, number, name, layers, directory, runs=('--boot',)
    ):
        self.name, self.disk = name, directory / 'disk'
        self.log = directory / 'console.log'
        for each in ('disk', 'work', 'root'):
            (directory / each).mkdir(parents=True)
        namespace = network.plug(number)
        self._cgroup = _own_cgroup() / namespace
        self._cgroup.mkdir()
        with self.log.open('w') as log:
            self.process = subprocess.Popen(
                [
                    *('unshare', '--mount', 'sh', '-ec', _START, 'sh'),
                    f'--machine={namespace}',
                    f'--hostname={name}',
                    f'--network-namespace-path=/run/netns/{namespace}',
                    # Downloads use the host's CA certificates.
                    f'--bind-ro={_TRUSTED}:/run/trusted.crt',
                    *runs,
                ],
                cwd=directory,
                env={
                    'PATH': _PATH,
                    'CGROUP': str(self._cgroup),
                    'LAYERS': ':'.join(map(str, layers)),
                },
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )
        network.callback(self.stop)
        self._pid = until(self._first_process, 300, f'the start of {name}')
        if '--boot' in runs:
            self.check_output(
                'until systemctl is-active --quiet multi-user.target; '
                'do sleep 1; done'
            )

    def _first_process(self):
        assert self.process.poll() is None, self.log.read_text()
        pid = self.process.pid
        children = Path(f'/proc/{pid}/task/{pid}/children').read_text()
        for child in children.split():
            with contextlib.suppress(OSError):
                name = Path(f'/proc/{child}/comm').read_text().strip()
                if name in ('systemd', '(sd-stubinit)'):
                    return child
        return None

    def path(self, inside: str) -> Path:
        """Return the host's path to a file of the machine."""
        return Path(f'/proc/{self._pid}/root{inside}')

    def run(
        self, script: str, online=False, seconds=600
    ) -> subprocess.CompletedProcess:
        """Run commands in bash as root, and stop at the first failure.

        :param online: use the host's network; services that the commands start
            still use the machine's network
        """
        return subprocess.run(
            [
                *('nsenter', '--target', self._pid),
                *('--mount', '--pid', '--uts', '--ipc'),
                *([] if online else ['--net']),
                *('bash', '-c', _SHELL + script),
            ],
            env={
                'PATH': _PATH,
                'HOME': '/root',
                'LANG': 'C.UTF-8',
                'PIP_CERT': '/run/trusted.crt',
            },
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=3600 if online else seconds,
        )

    def check_output(self, script: str, online=False) -> str:
        """Return the standard output of commands that have to succeed."""
        done = self.run(script, online)
        assert done.returncode == 0, f'{script}\n{done.stdout}{done.stderr}'
        return done.stdout

    def stop(self) -> None:
        """Shut the machine down. Safe to call again."""
        if not self._cgroup.exists():
            return
        self.process.terminate()
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.process.wait(60)
        (self._cgroup / 'cgroup.kill').write_text('1')
        self.process.wait()
        events = self._cgroup / 'cgroup.events'
        until(lambda: 'populated 0' in events.read_text(), 120)
        for directory, _, _ in os.walk(self._cgroup, topdown=False):
            os.rmdir(directory)
