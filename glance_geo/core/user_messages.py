# SPDX-License-Identifier: Apache-2.0
"""Error messages that are safe to show to API users.

The message of an exception is for operators, and can contain paths, addresses
and library messages. Users instead get the message that this module defines
for the exception's type, and any public text that the exception carries
(``GeoError.plain``). The code that responds to the user logs the operator's
message.
"""

from glance_geo.core import errors

ERROR_MAXIMUM = 160
"""The maximum length of an error that is sent to other sites, in characters.
"""
RETRY_AFTER = '5'
"""The ``Retry-After`` header of an HTTP 503 response, in seconds."""

# Names in stored data cannot change. Output shows the glossary's terms for
# those that mean nothing to operators.
_SHOWN_NAMES = {
    'holding': 'replica-report',
    'holdings': 'replica-index',
    'aside': 'quarantine',
}

_TRY_AGAIN = 'Try again later.'
# {image} and {site} are noun phrases, such as "image 1-2-3" and "site paris".
# {why} is the exception's public text in parentheses.
_TEXTS: dict[type[BaseException], str] = {
    errors.ImageDataUnavailable: (
        f'The data of {{image}} is not stored '
        f'at {{site}}, and cannot currently be downloaded from other '
        f'sites{{why}}. {_TRY_AGAIN}'
    ),
    errors.PlacementForbidden: (
        'The placement policy of {image} does '
        'not allow its data at {site}. Download the image from a site that '
        'stores it.'
    ),
    errors.Unreachable: (
        f'The store for the data of {{image}} is not '
        f'responding at {{site}}. {_TRY_AGAIN}'
    ),
    errors.StoreFull: (
        'There is not enough free space for {image} at '
        '{site}. Delete images that are not needed, or use another site.'
    ),
    errors.LocationInvalid: (
        'This location was not issued for {image} by a store of {site}. '
        'Upload or import the data instead.'
    ),
    errors.BackendUnavailable: (
        f'Image metadata is unavailable at {{site}} now{{why}}. {_TRY_AGAIN}'
    ),
    errors.SiteStale: (
        f'Changes are not possible at {{site}} until it '
        f'has caught up with the other sites. {_TRY_AGAIN}'
    ),
    errors.SiteRetired: (
        'Changes are no longer possible at {site}, '
        'because it was retired. Use another site.'
    ),
    errors.RecordTooLarge: (
        'The metadata exceeds the size limit. Use fewer or shorter values.'
    ),
    errors.DiskFull: (
        'No more data can be stored at {site}, because a '
        'disk is full. Use another site, or contact the operator.'
    ),
    errors.RecordCorrupt: (
        'A metadata record that this request needs '
        'cannot be read at {site}. Try again later, or use another site. If '
        'the problem persists, contact the operator.'
    ),
    errors.RecordTooNew: (
        'A metadata record that this request needs was '
        'written by a newer release than {site} runs. Use another site.'
    ),
}
# Advice that is appended to a public text that only states the problem.
_ADVICE: dict[type[BaseException], str] = {
    errors.RecordTooLarge: 'Use fewer or shorter values.',
    errors.MetadataQuotaExceeded: (
        'Delete images or metadata that you '
        'no longer need, or ask the operator for a higher limit.'
    ),
}
_DEFAULT_TEXT = (
    f'The request cannot be completed at {{site}} now. {_TRY_AGAIN} If the '
    'problem persists, give the request ID to the operator.'
)
# The first matching class gives the HTTP status of a failed metadata request.
_STATUSES = {
    errors.BackendUnavailable: 503,
    errors.Unreachable: 503,
    errors.DiskFull: 503,
    errors.RecordCorrupt: 503,
    errors.RecordTooNew: 503,
    errors.RecordTooLarge: 413,
    errors.RecordInvalid: 400,
    errors.WriteForbidden: 403,
    errors.SiteRetired: 409,
}


def http_status(error: BaseException) -> int:
    """Return the HTTP status for a failed metadata request; 500 for a bug."""
    return next(
        (code for kind, code in _STATUSES.items() if isinstance(error, kind)),
        500,
    )


def message_for(
    error: BaseException, site: str | None = None, image: str | None = None
) -> str:
    """Return a message about an error that is safe to show to an API user.

    :param site: name of the site that handles the request, if known
    :param image: ID of the image that the request concerns, if any
    """
    text = next(
        (_TEXTS[kind] for kind in type(error).__mro__ if kind in _TEXTS),
        _DEFAULT_TEXT,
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


def read_forbidden_error(
    image: str, site: str, reason: str
) -> errors.PlacementForbidden:
    """Create the error for an attempt to read an image at a site that its
    placement policy excludes.
    """
    return errors.PlacementForbidden.public(
        f'image {image} cannot be read at site {site}: {reason}. Read it at a '
        'site that its placement allows, or ask its owner to change the '
        'placement at a core site'
    )


def describe_name(stored: str) -> str:
    """Return the name by which output refers to a record kind or a field."""
    return _SHOWN_NAMES.get(stored, stored)


def describe_record(key: str) -> str:
    """Return the name by which output refers to a record, such as
    ``image/ID`` or ``replica-report/ID.NODE``.

    :param key: ``KIND/ID``, or ``local/SITE/KIND/ID`` for a site's local state
    """
    parts = key.split('/')
    kind = 2 if parts[0] == 'local' and len(parts) > 2 else 0
    parts[kind] = describe_name(parts[kind])
    return '/'.join(parts)


def shorten(text: str, max_length: int = ERROR_MAXIMUM) -> str:
    """Reduce a text to one printable line of at most ``max_length``
    characters, so that it can be sent to other sites.
    """
    line = ''.join(
        letter if letter.isprintable() else '?'
        for letter in ' '.join(text.split())
    )
    return line if len(line) <= max_length else f'{line[: max_length - 1]}…'
