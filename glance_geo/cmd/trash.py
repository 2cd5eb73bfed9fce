# SPDX-License-Identifier: Apache-2.0
"""Commands that list and restore the images in the trash.

An image is put in the trash if one site deletes it while another site changes
it concurrently.
"""

from glance_geo.assembly import metadata, stores
from glance_geo.cmd import cells, output
from glance_geo.cmd.output import Column
from glance_geo.conf import options
from glance_geo.core import errors, units
from glance_geo.core.records.resolution import resolved_values
from glance_geo.operations import trash

_COLUMNS = (
    'ID',
    'Name',
    Column('Project', 'owner'),
    Column('Size', 'size', cells.size),
    Column('Expires', 'expires_at', cells.relative_time),
)


class TrashList(output.Lister):
    """List deleted images that can still be restored.

    An image is put in the trash if one site deletes it while another site
    changes it. Its data is kept for the number of days in the option
    geo_trash_days. Other deleted images cannot be restored.
    """

    examples = ('trash list',)
    empty_message = 'The trash is empty.'

    def take_action(self, parsed_args):
        conf = self.app.configuration()
        return _COLUMNS, [
            (
                image.id,
                image.name,
                image.owner,
                image.size,
                units.moment(int(image.expires_at * 1_000_000)),
            )
            for image in trash.list_images(
                metadata.records(conf), conf[options.GROUP].geo_trash_days
            )
        ]


def _resolve_trashed_id(records, name_or_id, days):
    """Return the ID of the image in the trash that an argument names.

    An argument that is no name in the trash is returned unchanged.

    :raises ConfigurationInvalid: several images in the trash have the name
    """
    if records.get('image', name_or_id) is not None:
        return name_or_id
    ids = sorted(
        image.id
        for image in trash.list_images(records, days)
        if image.name == name_or_id
    )
    if len(ids) > 1:
        raise errors.ConfigurationInvalid(
            f'{len(ids)} images in the trash are named {name_or_id}. Use one '
            f'of these IDs instead: {", ".join(ids)}'
        )
    return ids[0] if ids else name_or_id


class TrashRestore(output.ShowOne):
    """Restore a deleted image from the trash.

    The restored image is private and has a new ID. Each image in the trash can
    be restored only once.
    """

    examples = ('trash restore debian-13',)

    def get_parser(self, prog_name):
        parser = super().get_parser(prog_name)
        parser.add_argument(
            'image',
            metavar='IMAGE',
            help='Name or ID of the deleted image, as shown by "trash list"',
        )
        return parser

    def take_action(self, parsed_args):
        conf = self.app.configuration()
        data_api = metadata.installed_data_api(conf)
        days = conf[options.GROUP].geo_trash_days
        previous_id = _resolve_trashed_id(
            data_api.records, parsed_args.image, days
        )
        restored = trash.restore(
            data_api,
            previous_id,
            days,
            lambda image: stores.is_local(conf, image),
        )
        return ('ID', 'Previous ID', 'Name'), (
            restored.id,
            previous_id,
            resolved_values(restored).get('name'),
        )
