# SPDX-License-Identifier: Apache-2.0
"""Exercise a lab on a machine that also runs a real site.

``python -m tests.support.beside_site lab|exposed DIRECTORY`` expects that
site's files in /etc/glance, and exits with status 0 on success.
"""

import sys
import time

from geolab import apart

from tests.support.labs import Client, Lab, Stores, command, wait

LATE = 'what a site wrote did not reach the others'


class ExposedLab(Lab):
    """A lab without isolation, whose Glance sees the machine's files.

    An operator's Glance that is started with its own files sees them too.
    """

    def environment(self, name):
        variables = super().environment(name)
        variables.pop(apart.PLACE)
        return variables


def import_image(client, image, stores, method):
    def asked():
        answer = client.http.post(
            f'/v2/images/{image}/import',
            json={'method': {'name': method}, 'stores': stores},
        )
        # The previous task ends shortly after its image becomes active.
        return answer if 'active task' not in answer.text else None

    answer = wait(asked, what='the task before it goes on')
    assert answer.status_code == 202, answer.text
    wait(
        lambda: (
            set(stores)
            <= set((client.show(image) or {}).get('stores', '').split(','))
        ),
        what=LATE,
    )


def run_user_operations(lab):
    """Run typical user operations at two sites."""
    paris, rennes = (Client(lab, site) for site in ('paris', 'rennes'))
    admin = Client(lab, 'paris', 'root:demo:admin')
    data = b'bits' * 300_000
    image = paris.create(data=data)
    rennes.wait_active(image)
    assert rennes.read(image).content == data
    answer = rennes.delete(image)
    assert answer.status_code == 204, answer.text
    wait(lambda: paris.show(image) is None, what=LATE)

    image = paris.create()
    assert (
        paris.http.put(
            f'/v2/images/{image}/stage',
            content=data,
            headers={'Content-Type': 'application/octet-stream'},
        ).status_code
        == 204
    )
    import_image(paris, image, ['geo'], 'glance-direct')
    import_image(admin, image, ['file'], 'copy-image')
    answer = admin.http.delete(f'/v2/stores/file/{image}')
    assert answer.status_code == 204, answer.text
    assert paris.delete(image).status_code == 204
    answer = paris.http.post(
        '/v2/metadefs/namespaces',
        json={'namespace': f'Beside{time.time_ns()}'},
    )
    assert answer.status_code in (201, 403), answer.text


def commands(lab):
    """Run typical commands at a site."""
    command(lab, 'paris', 'openstack', 'image', 'list')
    status = command(lab, 'paris', 'glance-geo', 'status', '-f', 'json')
    assert 'paris' in status and 'other' not in status, status


def main(kind, folder):
    lab = (Lab if kind == 'lab' else ExposedLab)(folder)
    lab.up(
        ('paris', 'rennes'),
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
