# SPDX-License-Identifier: Apache-2.0
"""Options that limit how much metadata users can store."""

from typing import Any

from oslo_config import cfg

from glance_geo.core.records import codec
from glance_geo.core.records.limits import KIB, MIB, MetadataLimits

_DEFAULT = MetadataLimits()
_MAX_KIB = codec.MAX_RECORD_BYTES // KIB

limit_opts = [
    cfg.IntOpt(
        'metadata_value_limit',
        default=_DEFAULT.value // KIB,
        min=1,
        max=_MAX_KIB,
        help='Maximum size in KiB of one metadata value, including its '
        'name. This applies to an image property, a location, a definition '
        'in a namespace, and the input of a task. Larger writes fail with '
        "HTTP 413. The limit in Glance's SQL database is 64 KiB.",
    ),
    cfg.IntOpt(
        'metadata_record_limit',
        default=_DEFAULT.record // KIB,
        min=16,
        max=_MAX_KIB,
        help='Maximum size in KiB of all metadata of one image, namespace '
        'or task. Removed values are included until every site has received '
        'the removal. Writes that exceed the limit fail with HTTP 413. Set '
        'the same value at every site.',
    ),
    cfg.IntOpt(
        'metadata_project_limit',
        default=_DEFAULT.project // MIB,
        min=0,
        help='Maximum size in MiB of all metadata of one project: images, '
        'namespaces and tasks. Deleted records do not count. Until they are '
        'garbage-collected, they have a separate limit of the same size, '
        'and of at least 256 MiB. Writes that exceed either limit fail with '
        'HTTP 413. Each glance-api process updates its figures every 10 '
        'seconds, so a project can slightly exceed the limits. 0 means '
        'unlimited.',
    ),
]


def limits(group: Any) -> MetadataLimits:
    """Return the metadata size limits, in bytes, from the option group
    ``[glance_geo]``.
    """
    return MetadataLimits(
        group.metadata_value_limit * KIB,
        group.metadata_record_limit * KIB,
        group.metadata_project_limit * MIB,
        max(group.metadata_project_limit * MIB, _DEFAULT.tombstones),
    )
