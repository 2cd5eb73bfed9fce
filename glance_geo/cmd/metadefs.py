# SPDX-License-Identifier: Apache-2.0
"""Commands on metadata definitions."""

from pathlib import Path

from glance_geo.assembly import metadata
from glance_geo.cmd import output
from glance_geo.cmd.progress_bars import Bars


class MetadefsLoad(output.ShowOne):
    """Load metadata definitions from JSON files; may be repeated."""

    examples = (
        'metadefs load',
        'metadefs load --path /etc/glance-geo/metadefs',
    )

    def get_parser(self, prog_name):
        parser = super().get_parser(prog_name)
        parser.add_argument(
            '--path',
            metavar='DIR',
            help="folder of *.json files (default: Glance's "
            'metadata_source_path)',
        )
        return parser

    def take_action(self, parsed_args):
        from glance_geo.operations import metadefs

        conf = self.app.configuration()
        conf.import_opt(
            'metadata_source_path', 'glance.db.sqlalchemy.metadata'
        )
        folder = Path(parsed_args.path or conf.metadata_source_path)
        documents = metadefs.read(folder)
        data_api = metadata.installed_data_api(conf)
        done = metadefs.load(data_api, documents, Bars())
        return ('namespaces', 'created', 'present'), (
            done.namespaces,
            done.created,
            done.namespaces - done.created,
        )
