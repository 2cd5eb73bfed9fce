# SPDX-License-Identifier: Apache-2.0
"""The command that rotates the keys which sign image locations."""

import dataclasses
from pathlib import Path

from glance_geo.assembly import local
from glance_geo.cmd import confirmation
from glance_geo.core import errors
from glance_geo.operations import location_keys as keys

_FILE_COLUMNS = ('File', 'Signing Key', 'Accepted', 'Next Step')
_SITE_COLUMNS = ('Signing Key', 'Accepted', 'Mismatches', 'Next Step')


class KeysRotate(confirmation.DestructiveCommand):
    """Rotate the keys that sign image locations.

    With --ca-dir, the command adds a new signing key to the key file in that
    directory, and prints the next step. Running it again during the same
    rotation does not add another key.

    Without --ca-dir, run the command at a site to see the progress of the
    rotation. It lists the sites whose keys differ from those of this site.
    Images can be downloaded and deleted whichever keys a site has.
    """

    examples = ('keys rotate --ca-dir ~/glance-geo-ca', 'keys rotate')

    def add_arguments(self, parser):
        super().add_arguments(parser)
        parser.add_argument(
            '--ca-dir',
            metavar='DIR',
            help=f'Directory with the file {keys.FILE} to change, usually the '
            f'one that "ca init" created',
        )
        parser.add_argument(
            '--remove',
            metavar='ID',
            help='Remove the key with this ID from the key file; requires '
            '--ca-dir. Anyone who has a key can set image locations for as '
            'long as a site accepts that key.',
        )

    def describe_effect(self, parsed_args):
        if not parsed_args.remove:
            return None
        return f'This permanently deletes key {parsed_args.remove}.'

    def take_action(self, parsed_args):
        if parsed_args.ca_dir:
            path = Path(parsed_args.ca_dir) / keys.FILE
            key_file = (
                keys.rotate(path)
                if parsed_args.remove is None
                else keys.remove(path, parsed_args.remove)
            )
            return _FILE_COLUMNS, dataclasses.astuple(key_file)
        if parsed_args.remove:
            raise errors.ConfigurationInvalid(
                '--remove needs --ca-dir: remove the key from the file in the '
                'directory of the CA, and then copy that file to the sites'
            )
        agent = local.local_agent(self.app.configuration(with_glance=False))
        return _SITE_COLUMNS, dataclasses.astuple(keys.get_status(agent))
