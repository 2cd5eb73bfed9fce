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
    """As much of cliff's as a command needs."""

    def __init__(self):
        self.stdout, self.stderr = io.StringIO(), io.StringIO()

    def configuration(self, with_glance=True):
        return None


def run(kind, *arguments):
    app = App()
    made = kind(app, None)
    parsed = made.get_parser('x').parse_args(list(arguments))
    return made.run(parsed), app.stdout.getvalue()


def at_site(kind, site, monkeypatch):
    """Return a command on images as it is at a site of this process, and its
    app."""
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
    """Return what such a command writes."""
    command, app = at_site(kind, site, monkeypatch)
    parsed = command.get_parser('x').parse_args(list(arguments))
    assert command.run(parsed) == 0
    return app.stdout.getvalue()
