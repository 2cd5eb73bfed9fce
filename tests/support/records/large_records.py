# SPDX-License-Identifier: Apache-2.0
"""Operations that could make a record grow without bound."""


# -- repeated additions and removals ------------------------------------------
def member(it, n):
    """Add and remove a member, reusing a deleted membership as Glance does."""
    existing = it.api.image_member_find(
        it.user, it.id, 'm', include_deleted=True
    )
    if existing:
        it.api.image_member_update(
            it.user,
            existing[0]['id'],
            {'member': 'm', 'image_id': it.id, 'status': 'pending'},
        )
    else:
        it.api.image_member_create(it.user, {'image_id': it.id, 'member': 'm'})
    for membership in it.api.image_member_find(it.user, it.id, 'm'):
        it.api.image_member_update(
            it.user, membership['id'], {'status': 'accepted'}
        )
        it.api.image_member_delete(it.user, membership['id'])


def import_lock(it, n):
    it.api.image_set_property_atomic(it.id, 'os_glance_import_task', f'{n}')
    it.api.image_delete_property_atomic(it.id, 'os_glance_import_task', f'{n}')
