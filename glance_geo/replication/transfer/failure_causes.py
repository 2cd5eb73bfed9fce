# SPDX-License-Identifier: Apache-2.0
"""Why nobody gave some chunks."""

from collections.abc import Iterable

from glance_geo.core import errors

_FAILURES = {
    errors.TransferPaused: 'is not asked: the operator paused the transfer',
    errors.Unreachable: 'is unreachable',
    errors.PeerRefused: 'refuses',
    errors.PeerMisbehaved: 'answers wrongly',
}
"""What a provider's errors come to, in few words."""
FAILURES = tuple(_FAILURES)
# Users are told of so many of those who were asked.
_NAMED = 5


def unavailable(
    image: str, count: int, asked: Iterable[tuple[str, Exception | None]]
) -> errors.ImageDataUnavailable:
    """Return an error that says who was asked for some chunks.

    :param asked: (label, why it gave nothing; None: it has them not)
    """
    causes, brief = [], []
    for label, cause in asked:
        if cause is None:
            causes.append(f'{label} does not have them')
            brief.append(f'{label} does not have it')
            continue
        told = str(cause)
        causes.append(told if label in told else f'{label}: {told}')
        said = next(
            (
                words
                for kind, words in _FAILURES.items()
                if isinstance(cause, kind)
            ),
            'fails',
        )
        brief.append(f'{label} {said}')
    if len(brief) > _NAMED:
        brief[_NAMED:] = [f'and {len(brief) - _NAMED} more']
    nobody = 'no other site is configured'
    return errors.ImageDataUnavailable(
        f'image {image}: {count} chunks are not at this site and could not be '
        f'fetched: {"; ".join(causes) or nobody}',
        '; '.join(brief) or nobody,
    )
