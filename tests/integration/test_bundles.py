# SPDX-License-Identifier: Apache-2.0
"""Bundles carry images to a site that has no link, or a slow link."""

import pytest

from glance_geo.core import errors
from glance_geo.core.images.image_info import read_image_info
from glance_geo.operations import bundle_files, bundle_import, site_inventory
from glance_geo.operations.bundles import BundleBuilder
from glance_geo.replication.replicas import replica_status
from tests.support import agents, bundles, deletions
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


def knows_replica(site, holder, image):
    """Return True if ``site`` knows that ``holder`` has a complete replica."""
    return holder in replica_status.complete_at(site.records).get(image, ())


# -- export and import -------------------------------------------------------
def test_p5_imported_data_is_not_sent_when_the_link_recovers(sites, tmp_path):
    paris, rennes = sites
    for site in sites:
        site.serving.stop()  # the link is down, and the agents run
        site.run()
    data = data_of(3_000_000)
    manifest = paris.create(data, geo_policy='everywhere')
    create(paris, OTHER, b'stays at home')
    result = make(paris, rennes, tmp_path / 'usb')
    assert (result.images, result.unavailable) == (1, [])
    assert 3_000_000 < result.chunk_bytes < 3_100_000
    imported = import_at(rennes, tmp_path / 'usb', 'paris')
    assert (imported.source_site, imported.images, imported.rejected) == (
        'paris',
        [IMAGE],
        {},
    )
    assert 3_000_000 < imported.stored_bytes < 3_100_000
    assert read(rennes, IMAGE) == data
    for site in sites:
        site.serve(site.port)
    # The imported data is reported, so it is not sent again.
    wait(
        lambda: (
            knows_replica(paris, 'rennes', IMAGE)
            and rennes.agent.peer_table['paris'].reachable
        )
    )
    assert has_complete_replica(rennes, manifest)
    assert not paris.agent.chunk_handlers.sent
    assert not rennes.agent.transfers.fetcher.chunks_received
    assert is_listed(rennes, OTHER)


def test_p5_the_next_bundle_has_only_new_data(sites, tmp_path):
    paris, rennes = sites
    data = data_of(3_000_000)
    create(paris, IMAGE, data, geo_policy='everywhere')
    make(paris, rennes, tmp_path / 'usb')
    import_at(rennes, tmp_path / 'usb', 'paris')
    changed = data[:1_500_000] + b'new' + data[1_500_000:]
    create(paris, OTHER, changed, geo_policy='everywhere')
    # Paris has not received the replica reports of rennes.
    inventory_path = tmp_path / 'has.geo'
    images, chunks = site_inventory.write(
        inventory_path, 'rennes', rennes.records, rennes.store
    )
    assert images == 1 and chunks > 50
    result = make(paris, rennes, tmp_path / 'next', holdings=inventory_path)
    assert result.chunk_bytes < 400_000 and result.records == 1
    imported = import_at(rennes, tmp_path / 'next', 'paris')
    assert imported.images == [IMAGE, OTHER] and imported.records == 1
    assert imported.stored_bytes < 400_000
    assert read(rennes, OTHER) == changed


def test_p5_data_that_the_site_last_reported_is_omitted(sites, tmp_path):
    paris, rennes = sites
    data = data_of(2_000_000)
    paris.create(data, geo_policy='everywhere')
    for site in sites:
        site.run()
    wait(lambda: knows_replica(paris, 'rennes', IMAGE))
    paris.serving.stop()
    create(paris, OTHER, data + b'more', geo_policy='everywhere')
    result = make(paris, rennes, tmp_path / 'usb')
    assert result.images == 1 and result.chunk_bytes < 300_000
    paris.serve(paris.port)


def test_images_not_required_by_placement_are_bundled_on_request(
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


def test_p7_projects_do_not_share_chunks_that_were_bundled_once(
    sites, tmp_path
):
    paris, rennes = sites
    data = data_of(500_000)
    for image, owner in ((IMAGE, 'one'), (OTHER, 'two')):
        create(paris, image, data, geo_policy='everywhere')
        paris.records.update('image', image, lambda p, o=owner: {'owner': o})
        paris.store.share(image, owner)
    result = make(paris, rennes, tmp_path / 'usb')
    assert result.images == 2 and result.chunk_bytes < 510_000
    imported = import_at(rennes, tmp_path / 'usb', 'paris')
    assert imported.images == [IMAGE, OTHER]
    assert 1_000_000 < imported.stored_bytes < 1_020_000
    assert read(rennes, IMAGE) == read(rennes, OTHER) == data


def test_p5_an_import_ends_a_pending_pull(sites, tmp_path):
    """The agent knows the image, and its pull is waiting for the link."""
    paris, rennes = sites
    for site in sites:
        site.run()
    ask = rennes.agent.local_server._dispatch
    ask('/pause', {'kind': 'site', 'name': '', 'names': []})
    manifest = paris.create(data_of(1_000_000), geo_policy='everywhere')
    wait(lambda: agents.fetch_state(rennes) == 'paused')
    assert not has_complete_replica(rennes, manifest)
    make(paris, rennes, tmp_path / 'usb')
    assert import_at(rennes, tmp_path / 'usb', 'paris').images == [IMAGE]
    wait(lambda: knows_replica(paris, 'rennes', IMAGE))
    ask('/resume', {'kind': 'site', 'name': ''})
    wait(lambda: not agents.fetches_of(rennes))
    assert not paris.agent.chunk_handlers.sent


def test_any_site_can_bundle_images_that_it_can_fetch(
    sites, tmp_path, authority
):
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
    paris.agent.sync_service.written()
    wait(lambda: rennes.records.get('image', OTHER))
    builder = builder_for(rennes, 'nantes')
    plan = builder.plan('nantes')
    assert IMAGE in plan.unavailable
    failed = builder.fetch(plan, rennes.agent.storage)
    assert list(failed) == [IMAGE] and 'geo_policy=sites' in failed[IMAGE]
    result = make(rennes, nantes, tmp_path / 'usb')
    assert (result.images, result.unavailable) == (1, [IMAGE])
    nantes.connect([])
    assert import_at(nantes, tmp_path / 'usb', 'rennes').images == [OTHER]
    assert read(nantes, OTHER) == b'x' * 9000
    nantes.store.close()


def names_in(directory):
    """Return the names of all chunks in a bundle, including duplicates."""
    names = []
    for path in directory.glob('*-*.geo'):
        with bundle_files.ChunkFile(path) as file:
            names += file.names
    return names


def local_chunks(site, image):
    """Return an image's project and the names of its local chunks."""
    image_info = read_image_info(site.records.get('image', image))
    view = site.store.view([image], image_info.manifests[0])
    return image_info.owner or '', {
        name for names, _ in view.walk() for name in view.locate(names)
    }


def test_p5_p7_a_bundle_has_exactly_what_its_site_lacks(sites, tmp_path, rng):
    """The images share data within and across projects."""
    paris, rennes = sites
    blocks = [rng.randbytes(150_000) for _ in range(6)]
    contents = {}
    present_chunks: dict[str, set[bytes]] = {}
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
        missing = set()
        for image in contents:
            project, names = local_chunks(paris, image)
            missing |= (
                names
                - present_chunks.get(project, set())
                - present_chunks.get('', set())
            )
        inventory_path = tmp_path / f'has-{trip}.geo'
        site_inventory.write(
            inventory_path, 'rennes', rennes.records, rennes.store
        )
        directory = tmp_path / f'usb-{trip}'
        make(paris, rennes, directory, holdings=inventory_path)
        assert sorted(names_in(directory)) == sorted(missing)
        result = import_at(rennes, directory, 'paris')
        assert set(result.images) == contents.keys()
        for image, data in contents.items():
            assert read(rennes, image) == data
            project, names = local_chunks(rennes, image)
            present_chunks.setdefault(project, set()).update(names)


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


def test_p4_an_import_does_not_mark_omitted_records_as_seen(sites, tmp_path):
    """The bundle was built for a site with more records. The missing records
    are replicated over the network.
    """
    paris, rennes = sites
    create(paris, IMAGE, b'first')
    inventory_path = tmp_path / 'has.geo'
    site_inventory.write(inventory_path, 'paris', paris.records, paris.store)
    create(paris, OTHER, b'second')
    inventory = site_inventory.read(inventory_path, 'paris')
    builder = builder_for(paris, 'rennes')
    builder.create(
        tmp_path / 'usb',
        'rennes',
        builder.plan('rennes'),
        paris.credentials.signer,
        inventory,
    )
    assert import_at(rennes, tmp_path / 'usb', 'paris').records == 1
    assert is_listed(rennes, OTHER)
    assert {
        record.id
        for record in paris.records.replication.newer(
            rennes.records.replication.vector()
        )
    } == {IMAGE, OTHER}


@pytest.mark.parametrize('what', deletions.DELETED)
def test_p4_an_old_bundle_revives_nothing_after_tombstone_gc(
    what, tmp_path, authority
):
    kind, create_one, delete_one = deletions.DELETED[what]
    cluster = deletions.Sites()
    create_one(cluster.api('paris'))
    cluster.meet()
    paris = Site('paris', tmp_path, authority)
    builder = BundleBuilder('paris', cluster['paris'], paris.store)
    builder.create(
        tmp_path / 'usb',
        'rennes',
        builder.plan('rennes'),
        paris.credentials.signer,
    )
    delete_one(cluster.api('rennes'))
    cluster.meet()
    cluster.forget()
    assert not cluster.live(kind)
    node = bundle_import.ImportTarget('rennes', cluster['rennes'], paris.store)
    bundle_import.import_bundle(
        bundle_import.open_bundle(
            tmp_path / 'usb', node, paris.credentials.signer, print
        ),
        node,
    )
    assert not cluster.live(kind)
    paris.store.close()


def test_p4_a_rolled_back_site_rejects_bundles(sites, tmp_path, monkeypatch):
    """The site would accept writes again without knowing the deletions whose
    tombstones were collected.
    """
    paris, rennes = sites
    make(paris, rennes, tmp_path / 'usb')
    monkeypatch.setattr(
        type(rennes.records.replication), 'stale_reason', 'it was put back'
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
