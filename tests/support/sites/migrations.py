# SPDX-License-Identifier: Apache-2.0
"""Run a site's commands, and create metadata to migrate."""

import datetime
import os
from pathlib import Path

import pytest
import sqlalchemy as sa
from geolab import processes
from geolab.processes import program
from glance.db.sqlalchemy import models, models_metadef
from sqlalchemy.orm import Session

from glance_geo.db import api

SITE = 'paris'


class Files:
    """A fake source store. The functional test uses Glance's driver."""

    name = 'file'

    def may_have(self, url, store):
        return True

    def read(self, url):
        yield Path(url.removeprefix('file://')).read_bytes()

    def delete(self, url):
        Path(url.removeprefix('file://')).unlink(missing_ok=True)


def command(config, *arguments, ok=True):
    """Run ``glance-geo`` as an operator does."""
    done = processes.run(
        [program('glance-geo'), '--config-file', str(config), *arguments],
        dict(os.environ),
    )
    assert (done.returncode == 0) == ok, done.stderr
    return done.stdout if ok else done.stderr


def configure(directory, url):
    path = directory / 'glance-api.conf'
    path.write_text(
        f'[glance_geo]\nsite_name = {SITE}\n'
        f'metadata_backend = {url}\nagent_socket = '
        f'{directory}/none.sock\n'
    )
    return path


def fill(url):
    data_api = api.load(url, site=SITE)
    for number in range(30):
        data_api.records.create(
            'image',
            f'i{number}',
            lambda present: {
                'name': 'x',
                'created_at': 1,
                'visibility': 'public',
            },
        )
    data_api.records.update('image', 'i3', lambda present: {'name': 'y'})
    data_api.close()


@pytest.fixture
def sql(tmp_path):
    """A Glance database that contains every kind of object."""
    url = f'sqlite:///{tmp_path}/glance.db'
    engine = sa.create_engine(url)
    models.BASE.metadata.create_all(engine)
    models_metadef.BASE_DICT.metadata.create_all(engine)
    at = datetime.datetime(2026, 1, 2, 3, 4, 5)
    times = {'created_at': at, 'updated_at': at}
    with Session(engine) as session:
        for number in range(3):
            id = f'00000000-0000-4000-8000-00000000000{number}'
            session.add(
                models.Image(
                    id=id,
                    name=f'image {number}',
                    status='active',
                    size=7,
                    visibility='shared',
                    owner='one',
                    min_disk=1,
                    min_ram=2,
                    disk_format='raw',
                    container_format='bare',
                    checksum='c',
                    deleted=number == 2,
                    **times,
                )
            )
            session.flush()
            session.add(
                models.ImageProperty(
                    image_id=id, name='os', value='x', **times
                )
            )
            session.add(models.ImageTag(image_id=id, value='red', **times))
            session.add(
                models.ImageLocation(
                    image_id=id,
                    value=f'file:///images/{id}',
                    meta_data={'store': 'file'},
                    status='active',
                    **times,
                )
            )
            session.add(
                models.ImageMember(
                    image_id=id, member='two', status='accepted', **times
                )
            )
        session.add(
            models.Task(
                id='t',
                type='import',
                status='success',
                owner='one',
                deleted=False,
                **times,
            )
        )
        session.flush()
        session.add(
            models.TaskInfo(
                task_id='t', input={'a': 1}, result=None, message='m'
            )
        )
        space = models_metadef.MetadefNamespace(
            namespace='N',
            visibility='public',
            owner='one',
            protected=False,
            **times,
        )
        kind = models_metadef.MetadefResourceType(
            name='T', protected=True, **times
        )
        session.add_all([space, kind])
        session.flush()
        session.add_all(
            [
                models_metadef.MetadefObject(
                    namespace_id=space.id,
                    name='o',
                    json_schema={'b': 2},
                    **times,
                ),
                models_metadef.MetadefProperty(
                    namespace_id=space.id, name='p', json_schema={}, **times
                ),
                models_metadef.MetadefTag(
                    namespace_id=space.id, name='t', **times
                ),
                models_metadef.MetadefNamespaceResourceType(
                    namespace_id=space.id,
                    resource_type_id=kind.id,
                    prefix='hw_',
                    **times,
                ),
            ]
        )
        session.commit()
    engine.dispose()
    return f'sql+{url}'
