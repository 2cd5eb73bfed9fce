# SPDX-License-Identifier: Apache-2.0
"""Bundles from untrusted sites or malicious members, and bundles damaged in
transit.
"""

import dataclasses
import errno
import os

import pytest
import zstandard

from glance_geo.core import errors
from glance_geo.operations import bundle_files
from glance_geo.operations.bundle_files import ChunkFile
from glance_geo.replication.cluster import membership
from glance_geo.replication.pki import ca
from glance_geo.replication.rpc import framing
from tests.hostile import members
from tests.support import bundles
from tests.support.agents import IMAGE, Site, data_of
from tests.support.bundles import (
    OTHER,
    builder_for,
    chunk_files,
    create,
    import_at,
    make,
    opened,
    read,
)

authority, sites = bundles.authority, bundles.sites  # fixtures
met = members.met


# -- authentication ----------------------------------------------------------
def test_p7_a_strangers_bundle_is_refused(sites, tmp_path):
    paris, rennes = sites
    create(paris, IMAGE, b'x', geo_policy='everywhere')
    ca.create_authority(tmp_path / 'elsewhere')
    other = Site('paris', tmp_path / 'cloud', tmp_path / 'elsewhere')
    create(other, IMAGE, b'x', geo_policy='everywhere')
    make(other, rennes, tmp_path / 'usb')
    with pytest.raises(errors.PeerRefused, match='not issued by a trusted CA'):
        opened(rennes, tmp_path / 'usb', 'paris')
    other.store.close()
    make(paris, rennes, tmp_path / 'mine')
    with pytest.raises(
        errors.PeerRefused, match='site paris is not a trusted member'
    ):
        opened(rennes, tmp_path / 'mine')
    opened(rennes, tmp_path / 'mine', 'paris')
    # Its keys were stolen, and replaced.
    rennes.records.update('site', 'paris', lambda present: {'site': {}})
    stolen = paris.credentials.certificate
    membership.revoke(
        rennes.records, stolen._replace(issued=stolen.issued + 2)
    )
    with pytest.raises(errors.PeerRefused, match='is revoked'):
        opened(rennes, tmp_path / 'mine', 'paris')


def test_a_bundle_for_another_site_is_refused(sites, tmp_path, authority):
    paris, rennes = sites
    make(paris, rennes, tmp_path / 'usb')
    with pytest.raises(errors.BundleInvalid, match='is for site rennes'):
        opened(paris, tmp_path / 'usb', 'rennes')
    with pytest.raises(
        errors.ConfigurationInvalid, match='not another member site'
    ):
        builder_for(paris, 'rennes').plan('rennse')
    with pytest.raises(
        errors.ConfigurationInvalid, match='not another member site'
    ):
        builder_for(paris, 'rennes').plan('paris')


def test_directory_without_a_complete_bundle_is_reported(sites, tmp_path):
    with pytest.raises(errors.BundleInvalid, match='no completed bundle'):
        opened(sites[1], tmp_path)


def test_unreadable_bundle_reports_the_permission_error(
    sites, tmp_path, monkeypatch
):
    """For example, root created the bundle and the service user imports it."""
    make(sites[0], sites[1], tmp_path / 'usb')

    def refuse(path, flags):
        raise PermissionError(errno.EACCES, 'Permission denied', path)

    monkeypatch.setattr(bundle_files, '_open_nofollow', refuse)
    with pytest.raises(errors.BundleInvalid) as caught:
        opened(sites[1], tmp_path / 'usb', 'paris')
    assert str(caught.value).endswith('bundle.geo: Permission denied')


def test_p7_oversized_or_malformed_manifest_is_rejected(sites, tmp_path):
    rennes = sites[1]
    for data in (
        bytes(20_000_000),
        b'\x91' * 1_000_000,
        framing.pack([[[]] * 100_000]),
        framing.pack([b'', b'', b'']),
        framing.pack([1, 2, 3]),
        b'',
    ):
        (tmp_path / 'bundle.geo').write_bytes(data)
        with pytest.raises((errors.BundleInvalid, errors.PeerRefused)):
            opened(rennes, tmp_path, 'paris')


# -- damage ------------------------------------------------------------------
def damage(rng, path):
    """Damage a file at random and return a description of the damage."""
    data = bytearray(path.read_bytes())
    how = rng.choice(('flip', 'cut', 'swap', 'zeros', 'gone', 'more'))
    place = rng.randrange(len(data))
    if how == 'flip':
        data[place] ^= 1 << rng.randrange(8)
    elif how == 'cut':
        del data[place:]
    elif how == 'swap':
        data[place : place + 9] = rng.randbytes(9)
    elif how == 'zeros':
        data[place:] = bytes(len(data) - place)
    elif how == 'more':
        data += rng.randbytes(50)
    path.unlink()
    if how != 'gone':
        path.write_bytes(data)
    return f'{how} at {place} of {path.name}'


def test_p2_damaged_bundle_never_yields_wrong_data(sites, tmp_path, rng):
    """An intact copy then supplies the missing data."""
    paris, rennes = sites
    contents = {IMAGE: data_of(400_000), OTHER: rng.randbytes(300_000)}
    manifests = {
        image: create(paris, image, data, geo_policy='everywhere')
        for image, data in contents.items()
    }
    make(paris, rennes, tmp_path / 'usb')
    good = {
        path: path.read_bytes() for path in (tmp_path / 'usb').glob('*.geo')
    }
    assert len(good) == 4
    for _ in range(40):
        description = damage(rng, rng.choice(sorted(good)))
        try:
            result = import_at(rennes, tmp_path / 'usb', 'paris', tell=False)
        except errors.GeoError as error:
            assert isinstance(
                error, errors.BundleInvalid | errors.PeerRefused
            ), description
        else:
            for image in result.images:
                assert read(rennes, image) == contents[image], description
        for path, data in good.items():
            path.write_bytes(data)
        # Force the next import to read all chunks.
        for copy in manifests.items():
            rennes.store.drop_replica(*copy)
        rennes.store.collect()
    result = import_at(rennes, tmp_path / 'usb', 'paris')
    assert set(result.images) == set(contents) and not result.damaged
    for image, data in contents.items():
        assert read(rennes, image) == data


def signed(paris, directory, **changes):
    """Sign the bundle again with forged fields."""
    bundle, _ = bundle_files.read(directory, paris.credentials.signer)
    bundle_files.sign(
        directory,
        dataclasses.replace(bundle, **changes),
        paris.credentials.signer,
    )


def test_p4_forged_bundle_vector_hides_no_future_write(met, tmp_path):
    """The forged vector claims future writes of another site."""
    paris, rennes, nantes = met
    make(nantes, paris, tmp_path / 'usb')
    bundle, _ = bundle_files.read(tmp_path / 'usb', nantes.credentials.signer)
    name = rennes.records.replication.incarnation
    signed(
        nantes,
        tmp_path / 'usb',
        vector={**bundle.vector, name: bundle.vector.get(name, 0) + 1000},
    )
    import_at(paris, tmp_path / 'usb', 'nantes')
    members.assert_healthy(paris, rennes, 1)
    # The other site did not need a new incarnation.
    assert rennes.records.replication.incarnation == name


def test_p7_names_in_a_bundle_are_no_paths(sites, tmp_path):
    paris, rennes = sites
    create(paris, IMAGE, b'x', geo_policy='everywhere')
    make(paris, rennes, tmp_path / 'usb')
    for name in ('../secret', '/etc/passwd', 'chunks-x.geo', ''):
        signed(paris, tmp_path / 'usb', files={name: 1})
        with pytest.raises(errors.BundleInvalid, match='invalid file name'):
            opened(rennes, tmp_path / 'usb', 'paris')
        make(paris, rennes, tmp_path / 'usb')


def test_bundle_with_invalid_timestamp_is_rejected(sites, tmp_path):
    paris, rennes = sites
    make(paris, rennes, tmp_path / 'usb')
    signed(paris, tmp_path / 'usb', made=1 << 62)
    with pytest.raises(errors.BundleInvalid, match='out of range'):
        opened(rennes, tmp_path / 'usb', 'paris')


def test_p7_links_and_pipes_on_the_medium_are_not_followed(sites, tmp_path):
    paris, rennes = sites
    secret = tmp_path / 'secret'
    secret.write_bytes(b'keep')
    usb = tmp_path / 'usb'
    create(paris, IMAGE, data_of(100_000), geo_policy='everywhere')
    make(paris, rennes, usb)
    # Creation, which may run as root.
    for name in ('bundle.geo.part', 'records.geo.part', 'records.geo'):
        (usb / name).unlink(missing_ok=True)
        (usb / name).symlink_to(secret)
    make(paris, rennes, usb)
    assert secret.read_bytes() == b'keep'
    (usb / 'lock').unlink()
    (usb / 'lock').symlink_to(secret)
    with pytest.raises(errors.StoreUnusable):
        make(paris, rennes, usb)
    # Import.
    (usb / 'lock').unlink()
    (usb / 'lock').touch()
    make(paris, rennes, usb)
    (path,) = chunk_files(usb)
    path.unlink()
    os.mkfifo(path)
    result = import_at(rennes, usb, 'paris')
    assert (
        result.incomplete == [IMAGE]
        and 'is not a regular file' in result.damaged[0]
    )


def test_p7_decompression_bomb_is_rejected_early(sites, tmp_path):
    path = tmp_path / 'chunks-x.geo'
    head = (32).to_bytes(4, 'little') + bytes(32)
    for length in (1 << 30, 0xFFFFFFFF):
        path.write_bytes(
            zstandard.compress(
                head + length.to_bytes(4, 'little') + bytes(50_000_000)
            )
        )
        assert path.stat().st_size < 10_000
        with (
            ChunkFile(path) as file,
            pytest.raises(errors.BundleInvalid, match='is damaged'),
        ):
            list(file.chunks())
