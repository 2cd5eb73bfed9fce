# SPDX-License-Identifier: Apache-2.0
"""Commands on where an image should be."""

from typing import Any

from glance_geo_client import errors
from glance_geo_client.commands import base


def _names(text: str) -> list[str]:
    return [name.strip() for name in text.split(',') if name.strip()]


# The site checks the values: it may know more of them than this client.
_SETTINGS: dict[str, tuple[Any, str, str]] = {
    'policy': (
        str,
        '<policy>',
        'on-demand, local, sites, everywhere, replicas or spread',
    ),
    'sites': (_names, '<site,...>', 'Sites that keep the image'),
    'replicas': (
        int,
        '<count>',
        'Number of replicas (policies replicas and spread)',
    ),
    'zones': (_names, '<pattern,...>', 'Zones that the data may not leave'),
    'fill': (
        str,
        '<when>',
        'When a site that read a part fetches the rest: never, read, always',
    ),
    'materialize': (
        str,
        '<store,...>',
        "Stores of the sites' own that also get a copy",
    ),
}
_OPTIONS = ', '.join(f'--{name}' for name in _SETTINGS)
_EXPLAINED = (
    base.Column('Site', 'site'),
    base.Column('Placement', 'placement'),
    base.Column('Reason', 'reason'),
)


class _OnImage(base.Command):
    def add_arguments(self, parser):
        base.add_image(parser)

    def path(self, parsed_args):
        return f'/geo/images/{self.api.image_id(parsed_args.image)}/placement'


class ShowPlacement(_OnImage, base.ShowOne):
    """Show where an image should be

    "defaults" names the settings that are the operator's, not the image's.
    """

    examples = ('image placement show ubuntu',)

    def take_action(self, parsed_args):
        found = self.api.get(self.path(parsed_args))
        return self.fields(
            {
                'image': found['image'],
                'home': found['home'],
                **found['effective'],
                'defaults': [
                    name
                    for name, value in found['effective'].items()
                    if value != found['placement'][name]
                ],
                'required_at': found['required_at'],
            }
        )


class SetPlacement(_OnImage):
    """Set where an image should be

    Settings that are not named stay as they are.
    """

    examples = (
        'image placement set ubuntu --policy sites --sites paris,rennes',
        'image placement set ubuntu --policy replicas --replicas 3 '
        "--zones 'eu-*'",
    )

    def add_arguments(self, parser):
        super().add_arguments(parser)
        for name, (kind, metavar, text) in _SETTINGS.items():
            parser.add_argument(
                f'--{name}', type=kind, metavar=metavar, help=text
            )

    def take_action(self, parsed_args):
        changes = {
            name: value
            for name, value in vars(parsed_args).items()
            if name in _SETTINGS and value is not None
        }
        if not changes:
            raise errors.UsageInvalid(f'nothing to set: use {_OPTIONS}')
        self.api.call('PATCH', self.path(parsed_args), json=changes)


class UnsetPlacement(_OnImage):
    """Return settings of an image's placement to the operator's defaults"""

    examples = (
        'image placement unset ubuntu --zones',
        'image placement unset ubuntu --all',
    )

    def add_arguments(self, parser):
        super().add_arguments(parser)
        for name in (*_SETTINGS, 'all'):
            parser.add_argument(
                f'--{name}', action='store_true', help=f'Unset {name}'
            )

    def take_action(self, parsed_args):
        names = [name for name in _SETTINGS if getattr(parsed_args, name)]
        if parsed_args.all:
            self.api.call('DELETE', self.path(parsed_args))
        elif names:
            changes = dict.fromkeys(names)
            self.api.call('PATCH', self.path(parsed_args), json=changes)
        else:
            raise errors.UsageInvalid(
                f'nothing to unset: use {_OPTIONS} or --all'
            )


class ExplainPlacement(_OnImage, base.Lister):
    """Say why each site should, may or may not hold an image"""

    examples = ('image placement explain ubuntu',)

    def take_action(self, parsed_args):
        path = f'{self.path(parsed_args)}/explanation'
        return self.table(_EXPLAINED, self.api.items(path, 'sites'))
