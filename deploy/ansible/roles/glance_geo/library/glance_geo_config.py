#!/usr/bin/python
# SPDX-License-Identifier: Apache-2.0
"""The Ansible module that validates and writes the glance_geo settings.

The file contains passwords, so the result and the diff name the options that
change, but not their values.
"""

import hashlib
import shutil
import tempfile

from ansible.module_utils.basic import AnsibleModule
from ansible.module_utils.glance_geo_settings import (
    COMMAND,
    CONFIG_FILE,
    Configuration,
    Unsupported,
    render,
)


def _validate(module, text):
    with tempfile.NamedTemporaryFile('w') as file:
        file.write(text)
        file.flush()
        shutil.chown(file.name, 'glance')
        arguments = ['--config-file', file.name, 'config', 'check']
        status, output, errors = module.run_command(
            [*COMMAND, *arguments, '-f', 'value'], cwd='/'
        )
    if status:
        module.fail_json(
            'The new configuration is invalid, and was not installed: '
            f'{output}{errors}'
        )
    for warning in output.splitlines():
        module.warn(warning)


def _write(module, text):
    with tempfile.NamedTemporaryFile(
        'w', dir=module.tmpdir, delete=False
    ) as file:
        file.write(text)
    # This keeps the owner and the mode of the old file.
    module.atomic_move(file.name, str(CONFIG_FILE.resolve()))


def _digest(text):
    return hashlib.sha256(text.encode()).hexdigest()


def main():
    """Update the role's block, and describe the node's configuration."""
    module = AnsibleModule(
        {
            'metadata_backend': {'required': True, 'no_log': True},
            'options': {'type': 'dict', 'required': True},
            'store_options': {'type': 'dict', 'required': True},
            'api_url': {'required': True},
            'validate': {'type': 'bool', 'default': False},
        },
        supports_check_mode=True,
    )
    given = module.params
    try:
        current = Configuration.read()
        settings = current.plan(
            given['options'] | {'metadata_backend': given['metadata_backend']},
            given['store_options'],
            given['api_url'],
        )
    except (Unsupported, OSError) as error:
        module.fail_json(str(error))
    changes = [
        f'[{key[0]}] {key[1]}'
        for key in sorted(settings | current.managed)
        if settings.get(key) != current.managed.get(key)
    ]
    text = current.own_text + render(settings)
    if given['validate']:
        _validate(module, text)
    if changes and not module.check_mode:
        _write(module, text)
    paste = current.get('paste_deploy', 'config_file', 'glance-api-paste.ini')
    # A new site in "peers" must not interrupt the requests to glance-api.
    api_settings = settings | {('glance_geo', 'peers'): []}
    module.exit_json(
        changed=bool(changes),
        diff={'prepared': '\n'.join(changes)},
        was_enabled=bool(current.managed),
        stores=current.stores(),
        directories=current.directories(settings),
        paste_file=str(CONFIG_FILE.parent / paste),
        agent_digest=_digest(text),
        api_digest=_digest(current.own_text + render(api_settings)),
    )


if __name__ == '__main__':
    main()
