#!/usr/bin/python
# SPDX-License-Identifier: Apache-2.0
"""The Ansible module that migrates the SQL database of a stock Glance.

The URL of the database never leaves the host. In check mode, the module only
verifies that it can read the database, and does not need glance_geo.
"""

import json

import sqlalchemy
from ansible.module_utils.basic import AnsibleModule
from ansible.module_utils.glance_geo_settings import COMMAND, Configuration


def _count_images(module, url):
    query = sqlalchemy.text('SELECT count(*) FROM images WHERE NOT deleted')
    try:
        with sqlalchemy.create_engine(url).connect() as connection:
            return connection.scalar(query)
    except (sqlalchemy.exc.SQLAlchemyError, ValueError) as error:
        # Only the driver's own message is certain not to quote the URL.
        reason = getattr(error, 'orig', 'the URL is missing or invalid')
        module.fail_json(
            f"Cannot read the existing images from Glance's database: "
            f'{reason}. Check [database] connection in glance-api.conf.'
        )


def _migrate(module, url, stores):
    # The command requires the name of a store, even for metadata.
    store = min(stores, key=lambda name: stores[name] == 'http')
    arguments = ['--from', store, '--database', '-', '--metadata-only']
    status, output, errors = module.run_command(
        [*COMMAND, 'store', 'adopt', *arguments, '-f', 'json'],
        data=url,
        cwd='/',
    )
    advice = (
        'glance-api stays stopped, because it would not list all images. Fix '
        'the cause and run the playbook again'
    )
    if status not in (0, 2) or not output:
        module.fail_json(f'The migration failed. {advice}.', stderr=errors)
    ignored = module.params['ignore_images']
    if failed := [r for r in json.loads(output) if r['id'] not in ignored]:
        module.fail_json(
            f'Some images were not migrated. {advice}, or add their IDs to '
            'glance_geo_ignore_images.',
            images=failed,
        )
    return errors


def main():
    """Migrate the metadata. Safe to run again."""
    module = AnsibleModule(
        {'ignore_images': {'type': 'list', 'elements': 'str', 'default': []}},
        supports_check_mode=True,
    )
    current = Configuration.read()
    url = current.get('database', 'connection')
    count = _count_images(module, url)
    if module.check_mode:
        module.exit_json(changed=True, image_count=count)
    report = _migrate(module, url, current.stores())
    module.exit_json(changed=True, image_count=count, msg=report)


if __name__ == '__main__':
    main()
