# SPDX-License-Identifier: Apache-2.0
"""Bundles: images carried to a site that no link reaches, or a thin one."""

import pytest

from glance_geo.core import errors
from glance_geo.core.images.image_info import read_image_info
from glance_geo.operations import bundle_files, bundle_import, site_inventory
from glance_geo.operations.bundles import BundleBuilder
from glance_geo.replication.replicas import replica_status
from tests.support import bundles, deletions
from tests.support.agents import (
    IMAGE,
    Site,
    data_of,
    has_complete_replica,
    wait,
)
from tests.support.bundles import (
    OTHER,
    builder_for,
    create,
    delete,
    import_at,
    is_listed,
    make,
    opened,
    read,
)
from tests.support.packs import THIRD

authority, sites = bundles.authority, bundles.sites  # fixtures


def site_holds(site, holder, image):
    """Say whether a site knows that another one holds an image."""
    return holder in replica_status.complete_at(site.records).get(image, ())


# -- carried -----------------------------------------------------------------
def test_p5_no_image_byte_crosses_when_the_link_heals(sites, tmp_path):
    paris, rennes = sites
    for site in sites:
        site.serving.stop()  # the link is down, and the agents run
        site.run()
    data = data_of(3_000_000)
    manifest = paris.create(data, geo_policy='everywhere')
    create(paris, OTHER, b'stays at home')
    done = make(paris, rennes, tmp_path / 'usb')
    assert (done.images, done.unavailable) == (1, [])
    assert 3_000_000 < done.chunk_bytes < 3_100_000
    taken = import_at(rennes, tmp_path / 'usb', 'paris')
    assert (taken.source_site, taken.images, taken.rejected) == (
        'paris',
        [IMAGE],
        {},
    )
    assert 3_000_000 < taken.stored_bytes < 3_100_000
    assert read(rennes, IMAGE) == data
    for site in sites:
        site.serve(site.port)
    # All that the bundle had is known: nothing of it is sent again.
    wait(
        lambda: (
            site_holds(paris, 'rennes', IMAGE)
            and rennes.agent.syncs['paris'].reachable
        )
    )
    assert has_complete_replica(rennes, manifest)
    assert not paris.agent.peer_server.chunks_sent
    assert not rennes.agent.transfers.fetcher.chunks_received
    assert is_listed(rennes, OTHER)


def test_p5_the_next_bundle_has_only_what_is_new(sites, tmp_path):
    paris, rennes = sites
    data = data_of(3_000_000)
    create(paris, IMAGE, data, geo_policy='everywhere')
    make(paris, rennes, tmp_path / 'usb')
    import_at(rennes, tmp_path / 'usb', 'paris')
    changed = data[:1_500_000] + b'new' + data[1_500_000:]
    create(paris, OTHER, changed, geo_policy='everywhere')
    # Nobody has told paris what rennes has by now.
    listed = tmp_path / 'has.geo'
    images, chunks = site_inventory.write(
        listed, 'rennes', rennes.records, rennes.store
    )
    assert images == 1 and chunks > 50
    done = make(paris, rennes, tmp_path / 'next', holdings=listed)
    assert done.chunk_bytes < 400_000 and done.records == 1
    taken = import_at(rennes, tmp_path / 'next', 'paris')
    assert taken.images == [IMAGE, OTHER] and taken.records == 1
    assert taken.stored_bytes < 400_000
    assert read(rennes, OTHER) == changed


def test_p5_what_the_site_told_last_is_left_out(sites, tmp_path):
    paris, rennes = sites
    data = data_of(2_000_000)
    paris.create(data, geo_policy='everywhere')
    for site in sites:
        site.run()
    wait(lambda: site_holds(paris, 'rennes', IMAGE))
    paris.serving.stop()
    create(paris, OTHER, data + b'more', geo_policy='everywhere')
    done = make(paris, rennes, tmp_path / 'usb')
    assert done.images == 1 and done.chunk_bytes < 300_000
    paris.serve(paris.port)


def test_images_that_nobody_wants_there_come_if_somebody_says_so(
    sites, tmp_path
):
    paris, rennes = sites
    create(paris, IMAGE, data_of(100_000))
    create(paris, OTHER, b'no', geo_policy='local')
    assert not make(paris, rennes, tmp_path / 'usb').images
    with pytest.raises(errors.ConfigurationInvalid, match='is not allowed at'):
        make(paris, rennes, tmp_path / 'usb', [OTHER])
    paris.records.create('image', THIRD, lambda present: {'name': 'queued'})
    with pytest.raises(errors.ConfigurationInvalid, match='is not active'):
        make(paris, rennes, tmp_path / 'usb', [IMAGE, THIRD])
    assert make(paris, rennes, tmp_path / 'usb', [IMAGE]).images == 1
    assert import_at(rennes, tmp_path / 'usb', 'paris').images == [IMAGE]
    assert read(rennes, IMAGE) == data_of(100_000)


def test_p7_projects_do_not_share_chunks_that_came_once(sites, tmp_path):
    paris, rennes = sites
    data = data_of(500_000)
    for image, owner in ((IMAGE, 'one'), (OTHER, 'two')):
        create(paris, image, data, geo_policy='everywhere')
        paris.records.update('image', image, lambda p, o=owner: {'owner': o})
        paris.store.share(image, owner)
    done = make(paris, rennes, tmp_path / 'usb')
    assert done.images == 2 and done.chunk_bytes < 510_000
    taken = import_at(rennes, tmp_path / 'usb', 'paris')
    assert taken.images == [IMAGE, OTHER]
    assert 1_000_000 < taken.stored_bytes < 1_020_000
    assert read(rennes, IMAGE) == read(rennes, OTHER) == data


def test_p5_an_image_that_was_on_its_way_is_fetched_no_more(sites, tmp_path):
    """By an agent that knows of it, and waits for its link."""
    paris, rennes = sites
    for site in sites:
        site.run()
    ask = rennes.agent.local_server._dispatch
    ask('/pause', {'kind': 'site', 'name': '', 'names': []})
    manifest = paris.create(data_of(1_000_000), geo_policy='everywhere')
    wait(lambda: rennes.agent.chunks.puller.attempts.has_failed(IMAGE))
    assert not has_complete_replica(rennes, manifest)
    make(paris, rennes, tmp_path / 'usb')
    assert import_at(rennes, tmp_path / 'usb', 'paris').images == [IMAGE]
    wait(lambda: site_holds(paris, 'rennes', IMAGE))
    ask('/resume', {'kind': 'site', 'name': ''})
    wait(lambda: not rennes.agent.chunks.puller.attempts.states())
    assert not paris.agent.peer_server.chunks_sent


def test_any_site_carries_what_it_can_fetch(sites, tmp_path, authority):
    paris, rennes = sites
    nantes = Site('nantes', tmp_path, authority)
    for site in sites:
        site.run()
    paris.create(data_of(500_000), geo_policy='sites', geo_sites='nantes')
    create(
        paris,
        OTHER,
        b'x' * 9000,
        geo_policy='sites',
        geo_sites='nantes,rennes',
    )
    paris.agent.exchange.written()
    wait(lambda: rennes.records.get('image', OTHER))
    making = builder_for(rennes, 'nantes')
    found = making.plan('nantes')
    assert IMAGE in found.unavailable
    failed = making.fetch(found, rennes.agent.storage)
    assert list(failed) == [IMAGE] and 'geo_policy=sites' in failed[IMAGE]
    done = make(rennes, nantes, tmp_path / 'usb')
    assert (done.images, done.unavailable) == (1, [IMAGE])
    nantes.connect([])
    assert import_at(nantes, tmp_path / 'usb', 'rennes').images == [OTHER]
    assert read(nantes, OTHER) == b'x' * 9000
    nantes.store.close()


def names_in(folder):
    """Return the names of all chunks in a bundle, each as often as it is."""
    found = []
    for path in folder.glob('*-*.geo'):
        with bundle_files.ChunkFile(path) as file:
            found += file.names
    return found


def parts_of(site, image):
    """Return (the project of an image, all chunks of it that are here)."""
    bits = read_image_info(site.records.get('image', image))
    view = site.store.view([image], bits.manifests[0])
    return bits.owner or '', {
        name for names, _ in view.walk() for name in view.locate(names)
    }


def test_p5_p7_a_bundle_has_exactly_what_its_site_lacks(sites, tmp_path, rng):
    """Of images that share data, within projects and beyond."""
    paris, rennes = sites
    blocks = [rng.randbytes(150_000) for _ in range(6)]
    contents = {}
    has: dict[str, set[bytes]] = {}
    for trip in range(4):
        for _ in range(4):
            image = f'{len(contents):08}{IMAGE[8:]}'
            data = b''.join(rng.choices(blocks, k=rng.randint(0, 4)))
            contents[image] = data
            owner = rng.choice(('', 'one', 'two'))
            create(paris, image, data, geo_policy='everywhere')
            paris.records.update(
                'image', image, lambda present, o=owner: {'owner': o or None}
            )
            paris.store.share(image, owner)
        lacking = set()
        for image in contents:
            project, names = parts_of(paris, image)
            lacking |= names - has.get(project, set()) - has.get('', set())
        listed = tmp_path / f'has-{trip}.geo'
        site_inventory.write(listed, 'rennes', rennes.records, rennes.store)
        folder = tmp_path / f'usb-{trip}'
        make(paris, rennes, folder, holdings=listed)
        assert sorted(names_in(folder)) == sorted(lacking)
        done = import_at(rennes, folder, 'paris')
        assert set(done.images) == contents.keys()
        for image, data in contents.items():
            assert read(rennes, image) == data
            project, names = parts_of(rennes, image)
            has.setdefault(project, set()).update(names)


# -- deletions, and old bundles ----------------------------------------------
def test_p4_a_deletion_travels_and_an_old_bundle_revives_nothing(
    sites, tmp_path
):
    paris, rennes = sites
    create(paris, IMAGE, data_of(300_000), geo_policy='everywhere')
    make(paris, rennes, tmp_path / 'old')
    import_at(rennes, tmp_path / 'old', 'paris')
    delete(paris, IMAGE)
    assert not make(paris, rennes, tmp_path / 'new').images
    assert import_at(rennes, tmp_path / 'new', 'paris').records == 1
    assert not is_listed(rennes, IMAGE)
    again = import_at(rennes, tmp_path / 'old', 'paris')
    assert list(again.rejected) == [IMAGE] and not again.records
    assert not is_listed(rennes, IMAGE)


def test_p4_a_bundle_says_nothing_of_what_it_presumes(sites, tmp_path):
    """It was made for a site that had more: what it lacks comes by a link."""
    paris, rennes = sites
    create(paris, IMAGE, b'first')
    listed = tmp_path / 'has.geo'
    site_inventory.write(listed, 'paris', paris.records, paris.store)
    create(paris, OTHER, b'second')
    found = site_inventory.read(listed, 'paris')
    making = builder_for(paris, 'rennes')
    making.create(
        tmp_path / 'usb',
        'rennes',
        making.plan('rennes'),
        paris.credentials.signer,
        found,
    )
    assert import_at(rennes, tmp_path / 'usb', 'paris').records == 1
    assert is_listed(rennes, OTHER)
    assert {
        record.id for record in paris.records.newer(rennes.records.vector())
    } == {IMAGE, OTHER}


@pytest.mark.parametrize('what', deletions.DELETED)
def test_p4_an_old_bundle_revives_nothing_that_all_forgot(
    what, tmp_path, authority
):
    kind, create_one, delete_one = deletions.DELETED[what]
    met = deletions.Sites()
    create_one(met.api('paris'))
    met.meet()
    paris = Site('paris', tmp_path, authority)
    making = BundleBuilder('paris', met['paris'], paris.store)
    making.create(
        tmp_path / 'usb',
        'rennes',
        making.plan('rennes'),
        paris.credentials.signer,
    )
    delete_one(met.api('rennes'))
    met.meet()
    met.forget()
    assert not met.live(kind)
    node = bundle_import.ImportTarget('rennes', met['rennes'], paris.store)
    bundle_import.import_bundle(
        bundle_import.open_bundle(
            tmp_path / 'usb', node, paris.credentials.signer, print
        ),
        node,
    )
    assert not met.live(kind)
    paris.store.close()


def test_p4_a_site_that_went_backwards_takes_no_bundle(
    sites, tmp_path, monkeypatch
):
    """It would write again, and not know what was deleted and forgotten."""
    paris, rennes = sites
    make(paris, rennes, tmp_path / 'usb')
    monkeypatch.setattr(
        type(rennes.records), 'stale_reason', 'it was put back'
    )
    with pytest.raises(errors.SiteStale, match='site resume'):
        opened(rennes, tmp_path / 'usb', 'paris')
    with pytest.raises(errors.SiteStale, match='at another site'):
        builder_for(paris, 'rennes').plan('rennes')


def test_a_bundle_is_made_on_a_new_file_system(sites, tmp_path):
    paris, rennes = sites
    create(paris, IMAGE, b'data', geo_policy='everywhere')
    (tmp_path / 'disk' / 'lost+found').mkdir(parents=True)
    make(paris, rennes, tmp_path / 'disk')
    import_at(rennes, tmp_path / 'disk', 'paris')
    assert read(rennes, IMAGE) == b'data'
