# SPDX-License-Identifier: Apache-2.0
"""Commands that list, restore and purge the images in the trash."""

from glance_geo.assembly import local, metadata, stores
from glance_geo.cmd import cells, confirmation, output
from glance_geo.cmd.output import Column
from glance_geo.conf import options
from glance_geo.core import errors, units
from glance_geo.core.records.resolution import resolved_values
from glance_geo.operations import trash
from glance_geo.operations.live_data import LiveDataFinder

_COLUMNS = (
    'ID',
    'Name',
    Column('Project', 'owner'),
    Column('Size', 'size', cells.size),
    Column('Deleted By', 'deleted_by'),
    Column('Restorable', 'restorable'),
    Column('Kept At', 'kept_at'),
    Column('Space Used', 'stored_bytes', cells.size),
    Column('Expires', 'expires_at', cells.relative_time),
)


class TrashList(output.Lister):
    """List the deleted images whose data is still stored.

    A deleted image stays in the trash for the number of days in the option
    geo_trash_days. It is restorable if a site that is not draining reports a
    complete replica, or if such sites report all shards. The space used is the
    total of all sites, and includes chunks that other images share.
    """

    examples = ('trash list',)
    empty_message = 'The trash is empty.'

    def take_action(self, parsed_args):
        conf = self.app.configuration()
        metadata.refuse_sql(conf[options.GROUP].metadata_backend)
        return _COLUMNS, [
            (
                image.id,
                image.name,
                image.owner,
                image.size,
                image.deleted_by,
                image.is_restorable,
                sorted(image.stored),
                sum(image.stored.values()),
                units.moment(int(image.expires_at * 1_000_000)),
            )
            for image in trash.list_images(metadata.records(conf))
            if image.stored
        ]


def _resolve_trashed_id(records, name_or_id):
    """Return the ID of the image in the trash that an argument names.

    An argument that is no name in the trash is returned unchanged.

    :raises ConfigurationInvalid: several images in the trash have the name
    """
    if records.get('image', name_or_id) is not None:
        return name_or_id
    ids = sorted(
        image.id
        for image in trash.list_images(records, is_complete=True)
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
    be restored only once. Run the command at the site that created the image,
    or at a core site.
    """

    examples = ('trash restore debian-13',)

    def add_arguments(self, parser):
        parser.add_argument(
            'image',
            metavar='IMAGE',
            help='Name or ID of the deleted image, as shown by "trash list"',
        )

    def take_action(self, parsed_args):
        conf = self.app.configuration()
        data_api = metadata.installed_data_api(conf)
        previous_id = _resolve_trashed_id(data_api.records, parsed_args.image)
        restored = trash.restore(
            data_api,
            previous_id,
            lambda image: stores.is_local(conf, image),
            LiveDataFinder(local.local_agent(conf)),
        )
        return ('ID', 'Previous ID', 'Name'), (
            restored.id,
            previous_id,
            resolved_values(restored).get('name'),
        )


class TrashPurge(output.Lister):
    """Permanently delete images from the trash.

    At a core site, the command frees the image data at all sites. At an edge
    site, it frees only the local data of images that it created. The
    next garbage collection returns the space.
    """

    examples = ('trash purge debian-13', 'trash purge --all --yes')
    empty_message = 'The trash has no images that this site can purge.'

    def add_arguments(self, parser):
        selection = parser.add_mutually_exclusive_group(required=True)
        selection.add_argument(
            'image',
            metavar='IMAGE',
            nargs='?',
            help='Name or ID of the deleted image, as shown by "trash list"',
        )
        selection.add_argument(
            '--all',
            action='store_true',
            help='Purge all images that this site is allowed to purge',
        )
        confirmation.add_argument(parser)

    def take_action(self, parsed_args):
        conf = self.app.configuration()
        records = metadata.installed_data_api(conf).records
        if parsed_args.all:
            ids = [
                image.id
                for image in trash.list_images(records, is_complete=True)
                if trash.may_manage(records, image.home)
            ]
        else:
            ids = [_resolve_trashed_id(records, parsed_args.image)]
        scope = (
            'all sites' if trash.purges_everywhere(records) else 'this site'
        )
        if ids:
            images = f'{len(ids)} images' if ids[1:] else f'image {ids[0]}'
            confirmation.confirm(
                self.app,
                parsed_args,
                f'This permanently deletes the data of {images} at {scope}.',
            )
        failures = []
        for id in ids:
            try:
                trash.purge(records, id)
            except errors.GeoError as error:
                if not parsed_args.all:
                    raise
                failures.append(f'{id}: {error}')
        if failures:
            raise errors.ConfigurationInvalid(
                f'{len(failures)} of {len(ids)} images were not purged: '
                + '; '.join(failures)
            )
        return ('ID', 'Scope'), [(id, scope) for id in ids]
