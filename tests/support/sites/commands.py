# SPDX-License-Identifier: Apache-2.0
"""Running a command in this process."""

import io
from importlib import metadata
from types import SimpleNamespace

from glance_geo.cmd import images
from glance_geo.conf import options

COMMANDS = {
    entry.name: entry
    for entry in metadata.entry_points(group='glance_geo.cli')
}


class App:
    """The parts of cliff's App that a command needs."""

    def __init__(self):
        self.stdout, self.stderr = io.StringIO(), io.StringIO()

    def configuration(self, with_glance=True):
        return {options.GROUP: SimpleNamespace(ca_file=None)}


def run(kind, *arguments):
    app = App()
    command = kind(app, None)
    parsed = command.get_parser('x').parse_args(list(arguments))
    return command.run(parsed), app.stdout.getvalue()


def at_site(kind, site, monkeypatch):
    """Return an image command bound to an in-process site, and its app."""
    monkeypatch.setattr(images.metadata, 'records', lambda conf: site.records)
    monkeypatch.setattr(
        images.local,
        'local_agent',
        lambda conf: SimpleNamespace(call=site.agent.local_server._dispatch),
    )
    app = App()
    monkeypatch.setattr(
        app,
        'configuration',
        lambda with_glance=True: {
            options.GROUP: SimpleNamespace(site_name=site.name, peers=[])
        },
    )
    return kind(app, None), app


def answer(kind, site, monkeypatch, *arguments):
    """Run an image command at an in-process site; return its output."""
    command, app = at_site(kind, site, monkeypatch)
    parsed = command.get_parser('x').parse_args(list(arguments))
    assert command.run(parsed) == 0
    return app.stdout.getvalue()
