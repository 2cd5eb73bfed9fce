# SPDX-License-Identifier: Apache-2.0
"""The command that copies a site's metadata to another backend."""

from glance_geo.assembly import metadata
from glance_geo.cmd import output
from glance_geo.cmd.progress_bars import ProgressBars
from glance_geo.conf import options


class MetadataMigrate(output.ShowOne):
    """Copy metadata to another backend and verify the copy.

    The source is a metadata backend, whose conflicts and history are copied
    too, or the SQL database of a Glance. The source is not modified. Records
    from a metadata backend are merged with those in the target. An image from
    a Glance database that the target already has gains only new locations.

    The source is trusted: the signatures of its records are not verified.

    First stop all services that write to the source or the target. If the
    command is interrupted, run it again.
    """

    examples = ('metadata migrate --from mysql+pymysql://glance@db/glance',)

    def add_arguments(self, parser):
        parser.add_argument(
            '--from',
            dest='source',
            required=True,
            metavar='URL',
            help='URL of the metadata backend or Glance database to copy '
            "from. If an SQL database contains both, put sql+ (Glance's "
            'tables) or geo+ before the URL.',
        )
        parser.add_argument(
            '--to',
            dest='target',
            metavar='URL',
            help='URL of the metadata backend to copy to (default: the option '
            '[glance_geo] metadata_backend)',
        )
        parser.add_argument(
            '--verify-only',
            action='store_true',
            help='Compare the source with the target, and copy nothing',
        )

    def take_action(self, parsed_args):
        from glance_geo.operations import metadata as operations

        conf = self.app.configuration()
        target_url = parsed_args.target or conf[options.GROUP].metadata_backend
        with metadata.metadata_source(
            conf, parsed_args.source, target_url
        ) as source:
            if parsed_args.verify_only:
                with metadata.metadata_reader(conf, target_url) as reader:
                    result = operations.compare(source, reader, ProgressBars())
            else:
                with metadata.metadata_target(conf, target_url) as target:
                    result = operations.migrate(source, target, ProgressBars())
        present = result.records - result.changed
        return (
            ('Records', 'Copied', 'Present', 'Differing'),
            (result.records, result.changed, present, 0),
        )
