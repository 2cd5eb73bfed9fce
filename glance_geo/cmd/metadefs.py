# SPDX-License-Identifier: Apache-2.0
"""The command that loads Glance's metadata definitions (metadefs)."""

from pathlib import Path

from glance_geo.assembly import metadata
from glance_geo.cmd import output
from glance_geo.cmd.progress_bars import ProgressBars


class MetadefsLoad(output.ShowOne):
    """Load metadata definitions from JSON files.

    Metadata definitions describe the image properties that clients such as
    Horizon offer to users. The command is safe to run again. Present counts
    the namespaces that already existed.
    """

    examples = (
        'metadefs load',
        'metadefs load --path /etc/glance-geo/metadefs',
    )

    def add_arguments(self, parser):
        parser.add_argument(
            '--path',
            metavar='DIR',
            help='Directory of the *.json files to load (default: the value '
            "of Glance's option metadata_source_path)",
        )

    def take_action(self, parsed_args):
        from glance_geo.operations import metadefs

        conf = self.app.configuration()
        conf.import_opt(
            'metadata_source_path', 'glance.db.sqlalchemy.metadata'
        )
        directory = Path(parsed_args.path or conf.metadata_source_path)
        definitions = metadefs.read(directory)
        data_api = metadata.installed_data_api(conf)
        result = metadefs.load(data_api, definitions, ProgressBars())
        return ('Namespaces', 'Created', 'Present'), (
            result.namespaces,
            result.created,
            result.namespaces - result.created,
        )
