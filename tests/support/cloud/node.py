# SPDX-License-Identifier: Apache-2.0
"""One host of a site: its configuration, services, commands and faults."""

import configparser
import contextlib
import dataclasses
import os
import shutil
import signal

from glance_geo.assembly import agent, local, metadata, stores
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.topology import node_name, parse_address
from glance_geo.operations import agents
from glance_geo.replication.pki import ca
from glance_geo.replication.rpc import messages
from tests.support.cloud import programs
from tests.support.cloud.images import GlanceAPI, Images
from tests.support.cloud.programs import CommandFailed, Program
from tests.support.harness import preloaded

_STORE_OPTIONS = (
    'geo_store_',
    'geo_dedup_',
    'geo_upload_',
    'geo_scrub_',
    'geo_compact_',
)


class Node:
    """A host that runs glance-api and an agent.

    :ivar name: ``<site>/<node>``
    :ivar agent: the running ``Agent``, or None. Prefer ``run`` and ``status``.
    :ivar process: the agent's process after ``spawn``, or None
    :ivar data: the directory of the metadata and the chunk store
    :ivar clock_error: seconds by which the wall clock is ahead; only in
        simulated time
    :ivar tamper: peer route -> function that rewrites the body of each of this
        node's responses, as a compromised site could
    :ivar requests: the path of each request that this node has served to peers
    """

    def __init__(self, cloud, site, node, role, options):
        self.site, self.role = site, role
        self.name = node_name(site, node)
        self.directory = cloud.directory / self.name.replace('/', '-')
        self.data, self.keys = self.directory / 'data', self.directory / 'keys'
        self.config_file = self.directory / 'glance-api.conf'
        self.address = f'127.0.0.1:{cloud.environment.new_port()}'
        self.agent = self.agent_program = self._api = self.process = None
        self.clock_error = 0.0
        self.tamper, self.requests = {}, []
        self._cloud, self._environment = cloud, cloud.environment
        self._node = node or site
        self._options = {'node_name': node, **options}
        self.data.mkdir(parents=True)
        self.renew_keys()

    def __repr__(self):
        return self.name

    # -- configuration ----------------------------------------------------
    def configure(self, **options):
        """Change options, which apply from the next start of a program.

        Options of the geo store are written to its section. None restores an
        option's default.
        """
        self._options |= options
        values = {
            'site_name': self.site,
            'listen': self.address,
            'peers': self._cloud.peers_option(),
            'metadata_backend': f'sqlite:///{self.data}/metadata.db',
            'geo_store_datadir': self.data / 'chunks',
            'agent_socket': self.directory / 'agent.sock',
            'fence_dir': self.directory,
            'ca_file': self.keys / 'ca.crt',
            'cert_file': self.keys / 'site.crt',
            'key_file': self.keys / 'site.key',
            'location_keys_file': self.keys / 'location.keys',
            'advertise_address': self.address,
        } | {k: v for k, v in self._options.items() if v is not None}
        file = configparser.RawConfigParser({'enabled_backends': 'geo:geo'})
        for name, value in values.items():
            group = 'geo' if name.startswith(_STORE_OPTIONS) else 'glance_geo'
            file.read_dict({group: {name: value}})
        with self.config_file.open('w') as output:
            file.write(output)

    def renew_keys(self, **options):
        """Install a new certificate, as ``site init --overwrite`` does.

        :param options: ``days`` or ``role``
        """
        self.role = options.setdefault('role', self.role)
        ca.create_node(
            self._cloud.authority,
            self.keys,
            self.site,
            self._node,
            ['127.0.0.1'],
            overwrite=True,
            **options,
        )

    # -- services ---------------------------------------------------------
    def start(self, **options):
        """Start the agent, after changing some options.

        :raises GeoError: the agent refused to start
        """
        self.configure(**options)
        program = self.agent_program = Program(self, self._environment)
        self.agent = program.run(_start_agent, program.conf)

    def spawn(self, **options):
        """Restart the agent as a real process; only in real time.

        ``stop``, ``kill``, ``suspend`` and ``resume`` then send real signals.
        The agent logs to ``agent.log``, and ignores the cuts of links.
        """
        self.stop()
        self.configure(**options)
        log = self.directory / 'agent.log'
        log.unlink(missing_ok=True)
        self.process = preloaded.start(
            [
                'glance-geo-agent',
                f'--config-file={self.config_file}',
                f'--log-file={log}',
            ]
        )

        def is_listening():
            assert self.process.poll() is None, f'the agent of {self} exited'
            return log.exists() and 'is listening on' in log.read_text()

        self._cloud.wait_for(is_listening)

    @property
    def is_running(self):
        """Whether the agent was started, in either way."""
        return bool(self.agent or self.process)

    def _end_process(self, number):
        if self.process is not None:
            self.resume()
            os.kill(self.process.pid, number)
            self.process.wait()
            self.process = None

    def stop(self):
        """Stop the agent as SIGTERM does, and stop glance-api."""
        self._end_process(signal.SIGTERM)
        if self.agent is not None:
            self.resume()
            self.agent_program.run(self.agent.stop)
        self._end_programs()

    def restart(self, **options):
        """Stop and start the services, after changing some options."""
        self.stop()
        self.start(**options)

    def reload(self, **options):
        """Change options, and do what SIGHUP makes the agent do."""
        self.configure(**options)
        program = self.agent_program
        program.run(self.agent.renew_certificates)
        program.run(agent.reload, program.conf, self.agent)

    def kill(self):
        """End the services in the middle of their work, as SIGKILL does."""
        self._end_process(signal.SIGKILL)
        self._environment.kill(self)
        self._end_programs()

    def suspend(self):
        """Suspend the agent as SIGSTOP does, in simulation or ``spawn``."""
        if self.process is not None:
            os.kill(self.process.pid, signal.SIGSTOP)
        else:
            self.agent_program.process.pause()

    def resume(self):
        """Continue the agent if it is suspended."""
        if self.process is not None:
            os.kill(self.process.pid, signal.SIGCONT)
        elif self.is_suspended:
            self.agent_program.process.resume()

    @property
    def is_suspended(self):
        process = self.agent_program and self.agent_program.process
        return bool(process and process.is_paused)

    def lose_notifications(self):
        """Drop the datagrams that notify the agent of a local write, until it
        restarts; only in simulated time.
        """
        servers = self._environment.network.servers
        servers[str(self.directory / 'agent.sock')].on_change = lambda: None

    def lose_disk(self):
        """Kill the services, and replace the data disk with an empty one."""
        self.kill()
        shutil.rmtree(self.data)
        self.data.mkdir()

    def _end_programs(self):
        for program in filter(None, (self._api, self.agent_program)):
            program.close()
        self.agent = self.agent_program = self._api = None

    # -- users and operators ----------------------------------------------
    @property
    def api(self) -> GlanceAPI:
        """The node's glance-api, which starts on first use."""
        if self._api is None:
            self.configure()
            self._api = GlanceAPI(Program(self, self._environment))
        return self._api

    @property
    def images(self) -> Images:
        """The image API, as an administrator of the project ``demo``."""
        return Images(self.api)

    def attempt(self, *words, format='json', timeout=None) -> programs.Result:
        """Run a ``glance-geo`` command, and return its outcome.

        :param format: the value of ``-f``; None adds no such option
        :param timeout: simulated seconds after which to press Ctrl-C
        """
        self.configure()
        with contextlib.closing(Program(self, self._environment)) as program:
            program.timeout = timeout
            try:
                return program.run(
                    programs.run_command, program.conf, map(str, words), format
                )
            except TimeoutError:
                if timeout is None:
                    raise
                program.process.end()
                return programs.Result(130, None, '', 'interrupted')

    def run(self, *words):
        """Run a ``glance-geo`` command, and return its JSON output.

        :raises CommandFailed: the exit status is not 0
        """
        result = self.attempt(*words)
        if result.status:
            raise CommandFailed([*map(str, words)], result)
        return result.output

    def status(self):
        """Return the ``AgentStatus`` that ``glance-geo status`` shows."""
        program = self.api.program
        return program.run(agents.get_status, local.local_agent(program.conf))

    # -- the node's keys, in the hands of a test ----------------------------
    def client(self, other: 'Node'):
        """Return a ``PeerClient`` that calls another node's agent."""
        address = parse_address(other.address)
        client = agent.peer(self.api.program.conf, other.site, address)
        self._environment.callback(client.close)
        return client

    def post(self, other: 'Node', path, body: bytes) -> tuple[int, bytes]:
        """Send any request to another node; return the status and the body."""
        conf = Program(self, self._environment).conf
        route = messages.PEER_ROUTES.get(path) or dataclasses.replace(
            messages.NOTIFY, path=path
        )
        transport = agent.https_transport(conf, agent.credentials(conf))
        with (
            contextlib.closing(transport),
            transport.post(other.address, route, body) as response,
        ):
            return response.status, b''.join(response.pieces)

    # -- the disks --------------------------------------------------------
    @property
    def records(self):
        """glance-api's record store, to inspect, forge or damage records."""
        return metadata.records(self.api.program.conf)

    @property
    def store(self):
        """glance-api's chunk store, to inspect or damage image data."""
        return self.api.chunks

    def has(self, image):
        """Return True if this node's disk has all data of an image."""
        record = self.records.get('image', image)
        if record is None:
            return False
        info = read_image_info(record, 0)
        return stores.is_local(self.api.program.conf, info)


def _start_agent(conf):
    credentials = programs.current().credentials = agent.credentials(conf)
    new_agent = agent.assemble(conf, credentials)
    try:
        agent.start(conf, new_agent, credentials)
    except BaseException:
        new_agent.stop()  # In production, the process exits.
        raise
    return new_agent
