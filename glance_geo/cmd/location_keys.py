# SPDX-License-Identifier: Apache-2.0
"""The command that changes the keys which sign image locations."""

import dataclasses
from pathlib import Path

from glance_geo.assembly import local
from glance_geo.cmd import output
from glance_geo.core import errors
from glance_geo.operations import location_keys as keys


class KeysRotate(output.ShowOne):
    """Change the keys that sign image locations, or say how far that is.

    With --ca-dir, where the authority is: makes a new key that signs from
    then on, once, and says what to do next. At a site: tells which sites have
    other keys. Images are read and deleted whatever keys there are.
    """

    examples = ('keys rotate --ca-dir ~/glance-geo-ca',)

    def get_parser(self, prog_name):
        parser = super().get_parser(prog_name)
        parser.add_argument(
            '--ca-dir',
            metavar='DIR',
            help='the folder that "ca init" made, or another '
            f'one with a {keys.FILE}',
        )
        parser.add_argument(
            '--remove',
            metavar='ID',
            help='with --ca-dir: take a key out. Who has it '
            'can set locations as long as a site '
            'accepts it',
        )
        return parser

    def take_action(self, parsed_args):
        if parsed_args.ca_dir:
            path = Path(parsed_args.ca_dir) / keys.FILE
            return _shown(
                keys.rotate(path)
                if parsed_args.remove is None
                else keys.remove(path, parsed_args.remove)
            )
        if parsed_args.remove:
            raise errors.ConfigurationInvalid(
                '--remove needs --ca-dir: keys are taken out of the '
                "authority's file, which is then copied to the sites"
            )
        return _shown(
            keys.standing(
                local.local_agent(self.app.configuration(with_glance=False))
            )
        )


def _shown(found):
    values = {
        field.name: getattr(found, field.name)
        for field in dataclasses.fields(found)
    }
    return tuple(values), tuple(values.values())
