# SPDX-License-Identifier: Apache-2.0
"""Commands for placement: the policy that selects an image's replica sites."""

from typing import Any

from glance_geo_client import errors, site_names
from glance_geo_client.commands import base


def _parse_names(text: str) -> list[str]:
    return [name.strip() for name in text.split(',') if name.strip()]


def _parse_sites(text: str) -> list[str]:
    return [site_names.from_region(name) for name in _parse_names(text)]


# The server validates the values, because it may support more of them than
# this client.
_SETTINGS: dict[str, tuple[Any, str, str]] = {
    'policy': (
        str,
        '<policy>',
        'Placement policy: on-demand, local, sites, everywhere, replicas or '
        'spread',
    ),
    'sites': (
        _parse_sites,
        '<site,...>',
        'Sites that must hold a replica of the image',
    ),
    'replicas': (
        int,
        '<count>',
        'Number of replicas, for the policies "replicas" and "spread"',
    ),
    'zones': (
        _parse_names,
        '<pattern,...>',
        'Name patterns of the zones that may store the image data',
    ),
    'fill': (
        str,
        '<when>',
        'When to download the rest of a partially read image: never, read '
        'or always',
    ),
    'materialize': (
        str,
        '<store,...>',
        'Site-local stores, such as Ceph, into which the image is also copied',
    ),
}
_OPTIONS = ', '.join(f'--{name}' for name in _SETTINGS)
_EXPLANATION_COLUMNS = (
    base.Column('Site', 'site'),
    base.Column('Placement', 'placement'),
    base.Column('Reason', 'reason'),
)


class _PlacementCommand(base.Command):
    def add_arguments(self, parser):
        base.add_image_argument(parser)

    def path(self, parsed_args):
        return f'/geo/images/{self.api.image_id(parsed_args.image)}/placement'


class ShowPlacement(_PlacementCommand, base.ShowOne):
    """Show the placement policy of an image and the sites that it requires

    "defaults" lists the settings that come from the operator's defaults.
    """

    examples = ('image placement show ubuntu',)

    def take_action(self, parsed_args):
        placement = self.api.get(self.path(parsed_args))
        return self.fields(
            {
                'image': placement['image'],
                'home': placement['home'],
                **placement['effective'],
                'defaults': [
                    name
                    for name, value in placement['effective'].items()
                    if value != placement['placement'][name]
                ],
                'required_at': placement['required_at'],
            }
        )


class SetPlacement(_PlacementCommand):
    """Set the placement policy that decides which sites store an image

    Settings that you do not specify are unchanged.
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
            raise errors.UsageInvalid(
                'no placement setting was given: use at least one of '
                f'{_OPTIONS}'
            )
        self.api.call('PATCH', self.path(parsed_args), json=changes)


class UnsetPlacement(_PlacementCommand):
    """Reset placement settings of an image to the operator's defaults"""

    examples = (
        'image placement unset ubuntu --zones',
        'image placement unset ubuntu --all',
    )

    def add_arguments(self, parser):
        super().add_arguments(parser)
        for name in (*_SETTINGS, 'all'):
            parser.add_argument(
                f'--{name}',
                action='store_true',
                help=f'Reset {name} to the default',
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
                f'no placement setting was given: use {_OPTIONS} or --all'
            )


class ExplainPlacement(_PlacementCommand, base.Lister):
    """Explain why each site must, may or must not store an image"""

    examples = ('image placement explain ubuntu',)

    def take_action(self, parsed_args):
        path = f'{self.path(parsed_args)}/explanation'
        return self.table(_EXPLANATION_COLUMNS, self.api.items(path, 'sites'))
