# SPDX-License-Identifier: Apache-2.0
"""Build the error that explains why no provider delivered some chunks."""

from collections.abc import Iterable

from glance_geo.core import errors

_FAILURES = {
    errors.TransferPaused: 'was skipped because an operator paused the '
    'transfer',
    errors.Unreachable: 'is unreachable',
    errors.PeerRefused: 'rejected the request',
    errors.PeerMisbehaved: 'sent an invalid response',
}
"""A short description of each provider error, for messages to API users."""
FAILURES = tuple(_FAILURES)
# The maximum number of providers that the message for API users names.
_MAX_NAMED_PROVIDERS = 5


def unavailable_error(
    image: str, count: int, attempts: Iterable[tuple[str, Exception | None]]
) -> errors.ImageDataUnavailable:
    """Build the error for chunks of an image that no provider could deliver.

    The error has a detailed message for the log and a brief one for API users.

    :param count: number of missing chunks
    :param attempts: (provider label, exception) for each provider that was
        tried; the exception is None if the provider did not have the chunks
    """
    causes, brief = [], []
    for label, cause in attempts:
        if cause is None:
            causes.append(f'{label} does not have the chunks')
            brief.append(f'{label} does not have the image data')
            continue
        detail = str(cause)
        causes.append(detail if label in detail else f'{label}: {detail}')
        summary = next(
            (
                description
                for kind, description in _FAILURES.items()
                if isinstance(cause, kind)
            ),
            'failed',
        )
        brief.append(f'{label} {summary}')
    if len(brief) > _MAX_NAMED_PROVIDERS:
        brief[_MAX_NAMED_PROVIDERS:] = [
            f'and {len(brief) - _MAX_NAMED_PROVIDERS} more'
        ]
    no_sources = 'no other site is configured'
    return errors.ImageDataUnavailable(
        f'image {image}: {count} chunks are not at this site and could not be '
        f'fetched: {"; ".join(causes) or no_sources}',
        '; '.join(brief) or no_sources,
    )
