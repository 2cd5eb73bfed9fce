# SPDX-License-Identifier: Apache-2.0
"""Runs the programs of several nodes within the test's process.

In production, each program has its own configuration and its own handles to
the metadata. ``Program`` holds them, and ``ByProgram`` selects them wherever
the product uses its process-wide ``assembly.glance.PROCESS``.
"""

import contextvars
import functools
import io
import json
from typing import Any, NamedTuple

from oslo_config import cfg

from glance_geo.assembly import glance
from glance_geo.cmd.main import GlanceGeo
from glance_geo.conf import registration
from glance_geo.core import errors

_current = contextvars.ContextVar('program')


class Program:
    """One process of a node: the agent, glance-api or a command.

    :ivar process: its simulated process; None in real time
    :ivar credentials: the TLS credentials of an agent
    :ivar timeout: simulated seconds after which ``run`` gives up
    """

    timeout = None

    def __init__(self, node, environment):
        self.node, self.credentials = node, None
        self.conf = cfg.ConfigOpts()
        self.conf.register_opt(cfg.DictOpt('enabled_backends'))
        registration.register(self.conf)
        self.conf(
            ['--config-file', str(node.config_file)],
            prog='glance-geo',
            default_config_dirs=[],
            use_env=False,
        )
        self.conf.handles = _Handles()
        self.process = environment.new_process(node)
        self._environment = environment

    def run(self, function, *arguments, **options):
        """Call a function as part of this program, and return its result."""

        def work():
            token = _current.set(self)
            try:
                return function(*arguments, **options)
            finally:
                _current.reset(token)

        return self._environment.call(self, work)

    def close(self):
        """Close the program's connections to the metadata backend."""
        self.conf.handles.close()


class _Handles(glance.ProcessDataAPI):
    _opened_records = None

    def records(self, conf):
        self._opened_records = super().records(conf)
        return self._opened_records

    def close(self):
        if self._opened_records is not None:
            self._opened_records.backend.close()


def current() -> Program:
    """Return the program whose ``run`` method is executing."""
    return _current.get()


class ByProgram:
    """Replaces ``assembly.glance.PROCESS``."""

    def open(self, conf):
        return conf.handles.open(conf)

    def records(self, conf):
        return conf.handles.records(conf)

    def opened(self):
        return current().conf.handles.opened()


class Result(NamedTuple):
    """The outcome of a ``glance-geo`` command.

    :ivar output: the decoded JSON output; None if the command printed none
    :ivar text: the standard output
    :ivar messages: the standard error, including the error message
    """

    status: int
    output: Any
    text: str
    messages: str


class CommandFailed(Exception):
    """A command exited with a status other than 0."""

    def __init__(self, words, result: Result):
        super().__init__(
            f'"glance-geo {" ".join(words)}" exited with status '
            f'{result.status}: {result.messages or result.text}'
        )
        self.result = result


class _App:
    """The parts of the cliff application that commands use."""

    def __init__(self, conf):
        self.stdout, self.stderr = io.StringIO(), io.StringIO()
        self._conf = conf

    def configuration(self, with_glance=True, program=None):
        return self._conf


@functools.cache
def _commands():
    return GlanceGeo().command_manager


def run_command(conf, words, output_format) -> Result:
    """Run a ``glance-geo`` command through its entry point."""
    kind, name, arguments = _commands().find_command(list(words))
    app = _App(conf)
    command = kind(app, None)
    parsed = command.get_parser(name).parse_args(
        [*arguments, '-f', output_format] if output_format else arguments
    )
    try:
        status = command.run(parsed)
    except errors.GeoError as error:
        app.stderr.write(f'Error: {error}\n')
        status = 1
    text = app.stdout.getvalue()
    is_document = output_format == 'json' and '--watch' not in arguments
    output = json.loads(text) if text and is_document else None
    return Result(status, output, text, app.stderr.getvalue())
