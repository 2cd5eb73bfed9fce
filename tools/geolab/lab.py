# SPDX-License-Identifier: Apache-2.0
"""Lab operations: start and stop sites, and cut, shape and restore links."""

import contextlib
import itertools
import json
import os
import signal
import sys
from pathlib import Path

from geolab import (
    accounts,
    databases,
    galera,
    gateways,
    ipfs,
    isolation,
    layout,
    monitoring,
    planning,
    processes,
    services,
)
from geolab import keystone as keystones
from geolab.links_hosts import HostLinks
from geolab.links_relay import RelayLinks
from geolab.links_wan import WanLinks
from geolab.processes import LabError, program
from geolab.shaping import Shape
from glance_geo.core.roles import Role
from glance_geo.replication.pki import ca
from glance_geo.replication.rpc.local_client import LocalAgent

_LINKS = {'relay': RelayLinks, 'wan': WanLinks, 'hosts': HostLinks}
_START_TIMEOUT = 300.0
"""Seconds to wait for a started process to respond, even under heavy load."""


class Lab:
    """A running or stopped lab in a directory.

    :ivar code: site -> virtual environment with another Glance; other sites
        run in this environment
    :ivar workers: number of worker processes of each glance-api
    :ivar threads: number of threads of each worker
    :ivar timers: lines of ``[glance_geo]`` that shorten the agents' timers;
        an empty string leaves every option at its default
    :ivar image_caches: the sites whose glance-api has Glance's image cache
    """

    def __init__(self, directory):
        self.code = {}
        self.workers = 2
        self.threads = 8
        self.timers = layout.SHORT_TIMERS
        self.image_caches: list[str] = []
        self.directory = Path(directory).absolute()
        self._state_file = self.directory / 'lab.json'
        self._started = {}

    # -- state ------------------------------------------------------------
    @property
    def state(self):
        try:
            return json.loads(self._state_file.read_text())
        except FileNotFoundError:
            raise LabError(
                f'no lab in {self.directory}; start one with '
                f'"tools/lab up --dir {self.directory}"'
            ) from None

    @property
    def links(self):
        state = self.state
        return _LINKS[state['links']['kind']](self.directory, state['links'])

    @property
    def sites(self):
        if not self._state_file.exists():
            return self.state  # raises LabError: there is no lab
        return json.loads((self.directory / 'sites.json').read_text())

    def _site(self, name):
        if name not in self.sites:
            raise LabError(
                f'no site {name}; there are {", ".join(self.sites)}'
            )
        return name

    # -- up ---------------------------------------------------------------
    def up(
        self,
        names,
        metadata='sqlite',
        wan=None,
        stores=layout.GEO,
        convert=False,
        extra=(),
        apis=None,
        keystone=None,
        status_page=False,
        stock=False,
        hosts=None,
        cores=None,
    ):
        """Start a lab and wait until its services respond.

        :param apis: the sites that run a glance-api; None means all
        :param keystone: ``central`` or ``per-site``; None uses fake tokens
        :param status_page: enable the agents' status pages and metrics
        :param stock: run Glance without glance_geo, on a file store
        :param hosts: {site: address} if sites run on dedicated machines;
            ``names`` then lists the sites of this machine, and all machines
            must share ``ca``
        :param cores: the core sites; None means the first site
        """
        self._check(names, metadata, stores, stock, wan is not None or hosts)
        all_sites = list(hosts or names)
        cores = cores or all_sites[:1]
        if unknown := sorted({*cores} - {*all_sites}):
            raise LabError(f'--core {unknown[0]}: use a name from --sites')
        (self.directory / 'run').mkdir(parents=True, exist_ok=True)
        plan = planning.of(self.directory, names, wan, hosts)
        galera.add_to_plan(plan['sites'], metadata)
        if keystone:
            keystones.add_to_plan(plan, keystone)
            extra = (keystones.LIMITS_ON, *extra)
        if status_page:
            monitoring.add_to_plan(plan)
        self._state_file.write_text(
            json.dumps(
                {
                    'links': plan['links'],
                    'metadata': metadata,
                    'ipfs': stores.uses_ipfs,
                    'stock': stock,
                },
                indent=1,
            )
        )
        self._write_sites(plan['sites'])
        try:
            self._keys(plan['sites'], cores)
            for name, site in plan['sites'].items():
                layout.write_site(
                    self.directory / name,
                    name,
                    site['endpoint'],
                    site['listen'],
                    site['peers'],
                    databases.url(self, metadata, name, plan['sites']),
                    stores,
                    site['ipfs_api'],
                    convert,
                    extra,
                    code=self.code.get(name),
                    stock=stock,
                    timers=self.timers,
                    has_cache=name in self.image_caches,
                )
            if status_page:
                monitoring.enable(self.directory, plan['sites'])
            self.links.start()
            if keystone:
                keystones.install(self.directory, plan['sites'])
            if stores.uses_ipfs:
                self._start_swarm(plan['sites'])
            databases.start(self, metadata, plan['sites'], names)
            self._start_services(names, names if apis is None else apis)
            # The sites on other machines may start later.
            if not (stock or hosts):
                self._wait_until_writable(names)
        except BaseException:
            self.down()
            raise

    def _check(self, names, metadata, stores, stock, has_addresses):
        databases.check(metadata)
        if (stock or databases.is_central(metadata)) and not has_addresses:
            raise LabError('--stock and a central database need --wan')
        if stock:
            if not databases.is_shared_sql(metadata):
                raise LabError(
                    '--stock needs a central SQL database or galera-shared'
                )
            gateways.check()
        if stores.uses_ipfs:
            ipfs.require_binary()
        if len(set(names)) != len(names):
            raise LabError('--sites: site names must be unique')
        if self._state_file.exists() or processes.running(self.directory):
            raise LabError(
                f'a lab already exists in {self.directory}; run '
                f'"tools/lab down --dir {self.directory}" first'
            )

    def _start_services(self, names, apis):
        if self.state['stock']:
            for name in names:
                gateways.start_to_central_api(self, name)
        roles = {
            keystones.ROLE: keystones.hosts(self.sites),
            'agent': () if self.state['stock'] else names,
            'glance-api': apis,
        }
        self._start_all(
            (name, role)
            for role, at in roles.items()
            for name in at
            if name in names
        )

    def join(self, name, by):
        """Start a new edge site, and restart the agent of the core site
        ``by`` with the new site in its ``peers`` option.
        """
        if self.state['links']['kind'] != 'relay' or self.state['ipfs']:
            raise LabError(
                'sites cannot join a lab that was started with --wan or --ipfs'
            )
        if keystones.hosts(self.sites):
            raise LabError(
                'sites cannot join a lab that was started with --keystone'
            )
        if name in self.sites:
            raise LabError(f'site {name} already exists')
        core = self.sites[self._site(by)]
        metadata = self.state['metadata']
        if metadata == galera.SHARED:
            raise LabError(f'sites cannot join a lab with {metadata}')
        site = planning.joining_site(by, core['agent'])
        galera.add_to_plan({name: site}, metadata)
        layout.write_site(
            self.directory / name,
            name,
            site['endpoint'],
            site['listen'],
            site['peers'],
            databases.url(self, metadata, name, {name: site}),
            layout.GEO,
            site['ipfs_api'],
            False,
            (),
        )
        self._keys({name: site}, cores=())
        layout.add_peer(self.directory / by, name, site['listen'])
        self.kill(by, 'agent')
        self._write_sites({name: site}, self.sites)
        databases.start_at_site(self, metadata, name)
        self._start_all([(by, 'agent'), (name, 'agent'), (name, 'glance-api')])
        self._wait_until_writable([name])

    def _wait_until_writable(self, names):
        """Wait until a peer has confirmed that each site is new."""
        if self.state['metadata'] != 'sqlite':
            return
        for name in names:
            agent = LocalAgent(str(self.directory / name / 'run/agent.sock'))
            self.wait(
                name,
                'agent',
                lambda agent=agent: (
                    not agent.call('/status', {})['stale_reason']
                ),
            )

    def run_geo(self, site, *arguments):
        """Run a glance-geo command at a site; return its output."""
        result = processes.run(*self.command(site, ['glance-geo', *arguments]))
        if result.returncode:
            command = ' '.join(arguments)
            raise LabError(f'{command} at {site}: {result.stderr.strip()}')
        return result.stdout.strip()

    def _write_sites(self, sites, present=()):
        (self.directory / 'sites.json').write_text(
            json.dumps(
                {
                    **dict(present),
                    **{
                        name: self._site_entry(name, site)
                        for name, site in sites.items()
                    },
                },
                indent=1,
            )
        )

    def _site_entry(self, name, site):
        """Return the ``sites.json`` entry of a site."""
        etc = self.directory / name / 'etc'
        return {
            'endpoint': site['endpoint'],
            'agent': site['listen'],
            'redis_port': site['redis_port'],
            'mariadb_ports': site['mariadb_ports'],
            'ipfs_api': site['ipfs_api'],
            'status_page': site.get('status_page'),
            'metrics': site.get('metrics'),
            'config_dir': str(etc),
            'keystone': site.get('keystone'),
            'env': {
                **keystones.client_environment(name, site),
                'OS_CLIENT_CONFIG_FILE': str(etc / 'clouds.yaml'),
                'OS_CLIENT_SECURE_FILE': str(etc / 'clouds.yaml'),
                'OS_GLANCE_CONFIG_DIR': str(etc),
            },
        }

    def _keys(self, sites, cores):
        ca_dir = self.directory / 'ca'
        # A lab that is restarted in its directory keeps its data and keys.
        if not ca_dir.exists():
            ca.create_authority(ca_dir)
        for name, site in sites.items():
            ca.create_node(
                ca_dir,
                self.directory / name / 'etc' / 'keys',
                name,
                name,
                site['addresses'],
                overwrite=True,
                role=Role.CORE if name in cores else Role.EDGE,
            )

    # -- processes --------------------------------------------------------
    def environment(self, name):
        """Return the environment of a site's processes."""
        etc = self.directory / name / 'etc'
        isolated = isolation.environment(etc)
        if name in self.code:
            isolated['PYTHONPATH'] = (
                f'{self.code[name]}:{isolated["PYTHONPATH"]}'
            )
        return {
            **isolated,
            'OS_GLANCE_CONFIG_DIR': str(etc),
            'PYTHONWARNINGS': 'ignore',
        }

    def inside(self, name):
        """Return the command prefix that enters a site's network namespace."""
        netns = self.links.netns(name)
        return ['ip', 'netns', 'exec', netns] if netns else []

    def spawn(self, name, role, argv, environment=None):
        """Start a process of a site and return it without waiting."""
        self._started[f'{name}/{role}'] = started = processes.start(
            self.directory,
            f'{name}/{role}',
            argv,
            self.directory / name / 'log' / f'{role}.log',
            environment,
            self.links.netns(name),
        )
        return started

    def _start_all(self, site_roles):
        """Start (site, role) services in parallel; wait until all respond."""
        pending = {
            (name, role): services.BY_ROLE[role](self, name)
            for name, role in site_roles
        }
        for (name, role), service in pending.items():
            self.spawn(name, role, service.argv, service.environment)
        for (name, role), service in pending.items():
            self.wait(name, role, service.responds)

    def _start_swarm(self, sites):
        """Configure the sites' IPFS nodes as peers, and start them."""
        command, first = (
            program('glance-geo'),
            self.directory / next(iter(sites)),
        )
        ids = {
            name: ipfs.init(command, self.directory / name, site, first)
            for name, site in sites.items()
        }
        for name, site in sites.items():
            ipfs.init(
                command,
                self.directory / name,
                site,
                first,
                [
                    f'{address}/p2p/{ids[other]}'
                    for other, address in site['ipfs_peers'].items()
                ],
            )
        self._start_all((name, ipfs.ROLE) for name in sites)

    def _alive(self, role):
        return role in processes.running(self.directory).values()

    def wait(self, name, role, ready):
        """Wait until ``ready()`` is true for a spawned process.

        :raises LabError: the process exited, or the wait timed out
        """
        log = self.directory / name / 'log' / f'{role}.log'

        def condition():
            # Use poll(): a new process's environment is not readable at once.
            if self._started[f'{name}/{role}'].poll() is not None:
                text = log.read_text(errors='replace').splitlines()
                raise LabError(
                    f'{role} of {name} ended: '
                    + (text[-1] if text else 'no output')
                )
            return ready()

        processes.wait_for(
            condition,
            f'{role} of {name} does not respond',
            _START_TIMEOUT,
            log,
        )

    def kill(self, name, role):
        """Kill a site's process as a power cut would."""
        processes.end(
            self.directory, f'{self._site(name)}/{role}', signal.SIGKILL
        )

    def main_pid(self, name, role):
        """Return the process ID of a service, not that of a child, such as
        an agent's encoder. The service must be running.
        """
        running = processes.running(self.directory)
        for pid in (p for p in running if running[p] == f'{name}/{role}'):
            with contextlib.suppress(ProcessLookupError):
                if os.getsid(pid) == pid:
                    return pid
        raise LabError(f'{role} of {name} is not running')

    def send_signal(self, name, role, number):
        """Send a signal, such as SIGSTOP, to the processes of a role."""
        for pid, found in processes.running(self.directory).items():
            if found == f'{name}/{role}':
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, number)

    def start(self, name, role):
        """Start a site's process again."""
        if self._alive(f'{self._site(name)}/{role}'):
            raise LabError(f'{role} of {name} runs already')
        if role == 'redis':
            databases.start_redis(self, name)
        elif role == galera.ROLE:
            galera.restart(self, name, databases.password_of(self))
        else:
            self._start_all([(name, role)])

    # -- down -------------------------------------------------------------
    def down(self):
        """Stop all processes, even those of a crashed lab; keep the files."""
        processes.end(self.directory)
        if self._state_file.exists():
            self.links.remove()
            self._state_file.unlink()

    # -- links ------------------------------------------------------------
    def _pairs(self, a=None, b=None):
        names = list(self.sites)
        if a is None:
            return list(itertools.combinations(names, 2))
        self._site(a)
        if b is None:
            return [(a, other) for other in names if other != a]
        if a == self._site(b):
            raise LabError('a link needs two different sites')
        return [(a, b)]

    def cut(self, a, b, one_way=False):
        """Cut a link, or with ``one_way`` only from ``a`` to ``b``."""
        self.links.cut(self._pairs(a, b), one_way)

    def isolate(self, a):
        """Cut all links of a site."""
        self.links.cut(self._pairs(a))

    def heal(self, a=None, b=None):
        """Restore the link a-b, all links of ``a``, or all links."""
        self.links.heal(self._pairs(a, b))

    def link(self, a, b, shape, one_way=False):
        """Shape a link, or with ``one_way`` only from ``a`` to ``b``."""
        self._pairs(a, b)
        self.links.shape(a, b, Shape.parse(','.join(shape)), one_way)

    def bytes(self):
        """Return {link: bytes that have crossed it}."""
        return self.links.bytes()

    def traffic(self):
        """Return the traffic counters of each link (labs with --wan)."""
        return self.links.traffic()

    def status(self):
        """Return the state of each site's services, and the cut links."""
        running = sorted(processes.running(self.directory).values())
        return {
            'sites': {
                name: {
                    'endpoint': site['endpoint'],
                    'glance-api': 'up'
                    if services.api_responds(site)
                    else 'down',
                    'agent': 'up' if f'{name}/agent' in running else 'down',
                }
                for name, site in self.sites.items()
            },
            'cut': self.links.cut_links(),
        }

    def command(self, site, arguments, user=None):
        """Return (argv, environment) of a command at a site.

        :param user: one of ``accounts.USERS``; None: the administrator
        """
        prefix = self.inside(self._site(site))
        if user and not keystones.hosts(self.sites):
            raise LabError('--user: needs a lab started with --keystone')
        bin_dir = str(Path(sys.executable).parent)
        environment = {
            **isolation.environment(self.sites[site]['config_dir']),
            **self.sites[site]['env'],
            **processes.xdg_variables(self.directory),
            **(accounts.environment(user) if user else {}),
            'PATH': os.pathsep.join((bin_dir, os.environ['PATH'])),
        }
        return [*prefix, *arguments], environment
