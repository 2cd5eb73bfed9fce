# SPDX-License-Identifier: Apache-2.0
"""The features of each metadata backend, as the manual publishes them.

``tests/functional/backends/test_backend_features.py`` checks every cell. After
a change, regenerate the manual's table::

    python -m tests.support.manual.backend_features
"""

import csv
import io
from typing import NamedTuple

from tests import ROOT
from tests.support.servers import cockroach

PUBLISHED = ROOT / 'doc/source/backend-features.csv'
BACKENDS = {
    'sqlite': 'SQLite',
    'mariadb': 'SQL server per site',
    'redis': 'Redis per site',
    'shared-redis': 'Shared Redis',
    'riak': 'Riak',
    cockroach.NAME: 'CockroachDB, key-value',
    'sql': 'Shared ``sql``',
}
_SHARED = ('shared-redis', 'riak', cockroach.NAME, 'sql')


class Feature(NamedTuple):
    """A row of the table, with the backends that do not have the feature."""

    title: str
    missing_from: tuple[str, ...] = ()


FEATURES = {
    'main_job': Feature('Upload, list, download at another site, delete'),
    'disconnected_site': Feature('A disconnected site keeps working', _SHARED),
    'several_nodes': Feature('Several nodes at one site', ('sqlite',)),
    'placement': Feature('Placement properties, with validation'),
    'placement_rights': Feature('Policy rule ``geo:set_placement``'),
    'default_placement': Feature('``default_placement``'),
    'prefetch': Feature('``prefetch``'),
    'drain': Feature('``site drain``'),
    'merged_saves': Feature(
        'An upload keeps changes made to the image in the meantime'
    ),
    'metadata_limit': Feature('``metadata_project_limit``', ('sql',)),
    'trash': Feature('Restoring deleted images from the trash', ('sql',)),
    'conflicts': Feature('``conflicts list``', ('sql',)),
    'adoption': Feature('``store adopt``', ('sql',)),
    'backup': Feature('Metadata in ``backup create``', ('sql',)),
}


def render() -> str:
    """Return the table in CSV format."""
    text = io.StringIO()
    writer = csv.writer(text, lineterminator='\n')
    writer.writerow(['Feature', *BACKENDS.values()])
    for title, missing_from in FEATURES.values():
        writer.writerow(
            [
                title,
                *('**No**' if b in missing_from else 'Yes' for b in BACKENDS),
            ]
        )
    return text.getvalue()


if __name__ == '__main__':
    PUBLISHED.write_text(render())
