# SPDX-License-Identifier: Apache-2.0
"""Commands that move metadata: to and from files, engines, SQL."""

from glance_geo.assembly import metadata
from glance_geo.cmd import output
from glance_geo.cmd.progress_bars import Bars
from glance_geo.conf import options


class _OnFile(output.ShowOne):
    """A command that takes a file."""

    def get_parser(self, prog_name):
        parser = super().get_parser(prog_name)
        parser.add_argument('file', metavar='FILE')
        return parser


class MetadataExport(_OnFile):
    """Write all metadata of this site to a file.

    The file holds every project's images: keep it private. One that is there
    is replaced, but not if a record can't be read: then what can be is put
    beside it, in FILE.incomplete.
    """

    examples = ('metadata export /mnt/backup/paris.metadata',)

    def take_action(self, parsed_args):
        from glance_geo.operations import metadata as operations

        conf = self.app.configuration()
        with metadata.metadata_reader(
            conf, conf[options.GROUP].metadata_backend
        ) as records:
            total = operations.export(records, parsed_args.file, Bars())
        return ('file', 'records'), (parsed_args.file, total)


class MetadataImport(_OnFile):
    """Merge the metadata of a file into this site; may be repeated."""

    examples = ('metadata import /mnt/backup/paris.metadata',)

    def take_action(self, parsed_args):
        from glance_geo.operations import metadata as operations

        records = metadata.installed_data_api(self.app.configuration()).records
        taken = operations.take_in(records, parsed_args.file, Bars())
        return ('records', 'changed'), (taken.records, taken.changed)


class MetadataMigrate(output.ShowOne):
    """Copy metadata from one place to another, and compare both.

    Between any two engines (with conflicts and history), or from the SQL
    database of a Glance (postgresql+psycopg2://…, mysql+pymysql://…,
    sqlite:////path). The source is only read. What is there already under
    the same key is left as it is. May be cut off and repeated. Stop what
    writes to either side before.
    """

    examples = ('metadata migrate --from mysql+pymysql://glance@db/glance',)

    def get_parser(self, prog_name):
        parser = super().get_parser(prog_name)
        parser.add_argument(
            '--from', dest='source', required=True, metavar='URL'
        )
        parser.add_argument(
            '--to',
            dest='target',
            metavar='URL',
            help='default: [glance_geo] metadata_backend',
        )
        parser.add_argument(
            '--verify-only', action='store_true', help='copy nothing, compare'
        )
        return parser

    def take_action(self, parsed_args):
        from glance_geo.operations import metadata as operations

        conf = self.app.configuration()
        target_url = parsed_args.target or conf[options.GROUP].metadata_backend
        with metadata.metadata_source(conf, parsed_args.source) as source:
            if parsed_args.verify_only:
                with metadata.metadata_reader(conf, target_url) as reader:
                    taken = operations.compare(source, reader, Bars())
            else:
                with metadata.metadata_target(conf, target_url) as target:
                    taken = operations.migrate(source, target, Bars())
        return (
            ('records', 'copied', 'present', 'differing'),
            (taken.records, taken.changed, taken.records - taken.changed, 0),
        )
