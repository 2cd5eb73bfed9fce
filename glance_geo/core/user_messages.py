# SPDX-License-Identifier: Apache-2.0
"""Texts for users when something fails.

An error's text is for operators: it names files, addresses, and what the
libraries below us said. Users get none of it, only what is said here of
errors of its kind, and what was written for them where it was raised
(``GeoError.plain``). Whoever answers users logs the text.
"""

from glance_geo.core import errors

_AGAIN = 'Try again later.'
# {image} and {site} are nouns, such as "image 1-2-3" and "site paris"; {why}
# is what was written for users, in brackets.
_TEXTS: dict[type[BaseException], str] = {
    errors.ImageDataUnavailable: (
        f'The bits of {{image}} are not at {{site}}, and can not be had from '
        f'other sites now{{why}}. {_AGAIN}'
    ),
    errors.PlacementForbidden: (
        'The bits of {image} are kept at other sites than {site}. Read it '
        'there.'
    ),
    errors.Unreachable: (
        f'The store that has, or is to have, the bits of {{image}} does not '
        f'answer at {{site}}. {_AGAIN}'
    ),
    errors.StoreFull: (
        'There is no room for {image} at {site}. Delete images that are not '
        'needed, or use another site.'
    ),
    errors.LocationInvalid: (
        'This location was not issued for {image} by a store of {site}. '
        'Upload or import the data instead.'
    ),
    errors.BackendUnavailable: (
        f'Image metadata is unavailable at {{site}} now{{why}}. {_AGAIN}'
    ),
    errors.SiteStale: (
        f'Nothing can be changed at {{site}} until it has taken in what '
        f'other sites have. {_AGAIN}'
    ),
    errors.SiteRetired: (
        'Nothing can be changed at {site} any more: it was retired. Use '
        'another site.'
    ),
    errors.RecordTooLarge: (
        'This is more than can be stored as metadata. Use fewer or shorter '
        'values.'
    ),
    errors.DiskFull: (
        'Nothing more can be stored at {site}: a disk is full. Use another '
        'site, or tell the operator.'
    ),
    errors.RecordCorrupt: (
        'Metadata that this needs can not be read at {site}. Tell its '
        'operator.'
    ),
    errors.RecordTooNew: (
        'Metadata that this needs is of a later release than {site} has. '
        'Use another site.'
    ),
}
# What to do, after a text for users that says only what is wrong.
_ADVICE: dict[type[BaseException], str] = {
    errors.RecordTooLarge: 'Use fewer or shorter values.',
    errors.MetadataQuotaExceeded: (
        'Delete what is not needed, or ask the operator for a higher limit.'
    ),
}
_ANY = (
    f'This can not be done at {{site}} now. {_AGAIN} If it stays so, tell '
    f'the operator the id of this request.'
)


def told(
    error: BaseException, site: str | None = None, image: str | None = None
) -> str:
    """Return the text for users about an error.

    :param site: the name of the site that answers, where it is known
    :param image: the id of the image that they asked for, if it was one
    """
    text = next(
        (_TEXTS[kind] for kind in type(error).__mro__ if kind in _TEXTS), _ANY
    )
    plain = getattr(error, 'plain', None)
    if plain and '{why}' not in text:
        advice = _ADVICE.get(type(error))
        return f'{plain}. {advice}' if advice else str(plain)
    return text.format(
        site=f'site {site}' if site else 'this site',
        image=f'image {image}' if image else 'the image',
        why=f' ({plain})' if plain else '',
    )


def not_readable(image: str, site: str, why: str) -> errors.PlacementForbidden:
    """Return the error for a read at a site that placement refuses."""
    return errors.PlacementForbidden.to_all(
        f'image {image} can not be read at site {site}: {why}. Read it at a '
        f'site that may have it, or ask its owner to change its placement'
    )
