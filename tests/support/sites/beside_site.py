# SPDX-License-Identifier: Apache-2.0
"""Exercise a lab on a machine that also runs a real site.

``python -m tests.support.sites.beside_site lab|exposed DIRECTORY`` expects
that site's files in /etc/glance, and exits with status 0 on success.
"""

import sys

from geolab import isolation

from tests.support.sites.labs import Client, Lab, Stores, command


class ExposedLab(Lab):
    """A lab without isolation, whose Glance sees the machine's files.

    An operator's Glance that is started with its own files sees them too.
    """

    def environment(self, name):
        variables = super().environment(name)
        variables.pop(isolation.CONFIG_DIR_VARIABLE)
        return variables


def run_user_operations(lab):
    """Run requests that use the metadata, each store and an import task."""
    user, admin = Client(lab, 'paris'), Client(lab, 'paris', 'root:demo:admin')
    data = b'bits' * 300_000
    uploaded, imported = user.create(data=data), user.staged(data)
    user.import_into(imported, ['geo'])
    admin.import_into(imported, ['file'], 'copy-image')
    admin.http.delete(f'/v2/stores/file/{imported}').raise_for_status()
    for image in (uploaded, imported):
        assert user.read(image).content == data
        assert user.delete(image).status_code == 204
    admin.http.post(
        '/v2/metadefs/namespaces', json={'namespace': 'Beside'}
    ).raise_for_status()


def commands(lab):
    """Run typical commands at a site."""
    command(lab, 'paris', 'openstack', 'image', 'list')
    status = command(lab, 'paris', 'glance-geo', 'status', '-f', 'json')
    assert 'paris' in status and 'other' not in status, status


def main(kind, directory):
    lab = (Lab if kind == 'lab' else ExposedLab)(directory)
    lab.up(
        ['paris'],
        stores=Stores(('geo', 'file')),
        extra=['show_multiple_locations = true'],
    )
    try:
        run_user_operations(lab)
        if kind == 'lab':
            commands(lab)
    finally:
        lab.down()


if __name__ == '__main__':
    main(*sys.argv[1:])
