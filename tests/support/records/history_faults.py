# SPDX-License-Identifier: Apache-2.0
"""Inject faults into a valid history, to test the history checkers.

Each function takes the events of one image, and yields a faulty variant for
each position where its fault fits.
"""

import collections
from dataclasses import replace

from studylib.history import checker, register
from studylib.history.events import OK, REFUSED

_EMPTY = {'status': 'queued', 'checksum': None, 'tags': [], 'notes': []}


def _done(events, kind):
    return [
        event for event in events if (event.kind, event.outcome) == (kind, OK)
    ]


def _last(events):
    return _done(events, 'final')[0].shown


def _ending(events, shown):
    return [
        replace(event, shown=shown) if event.kind == 'final' else event
        for event in events
    ]


def image_lost(events):
    tried = {event.kind for event in events if event.outcome != REFUSED}
    if _done(events, 'create') and 'delete' not in tried:
        yield _ending(events, None)


def value_lost(events):
    if last := _last(events):
        for write in _done(events, 'tag'):
            tags = [tag for tag in last['tags'] if tag != write.value]
            yield _ending(events, {**last, 'tags': tags})
        if _done(events, 'set'):
            yield _ending(events, {**last, 'notes': []})
        if _done(events, 'upload'):
            yield _ending(events, {**last, 'checksum': None})


def image_back(events):
    if _done(events, 'delete'):
        yield _ending(events, _EMPTY)


def value_back(events):
    for write in _done(events, 'set') if _last(events) else ():
        old = replace(write, value='old', began=-2.0, ended=-1.0)
        notes = [*_last(events)['notes'], 'old']
        yield [old, *_ending(events, {**_last(events), 'notes': notes})]


def one_site_differs(events):
    for final in _done(events, 'final'):
        other = replace(final, shown=None if final.shown else _EMPTY)
        yield [other if event is final else event for event in events]


def two_uploads_win(events):
    for upload in _done(events, 'upload'):
        yield [*events, replace(upload, site='elsewhere', value='other')]


def wrong_bytes(events):
    for download in _done(events, 'download'):
        yield [*events, replace(download, value='wrong')]


def home_forgets(events):
    for upload in _done(events, 'upload'):
        at = upload.ended + 0.001
        yield [
            *events,
            replace(
                upload,
                kind='show',
                value=None,
                began=at,
                ended=at,
                shown=_EMPTY,
            ),
        ]


FAULTS = (
    (image_lost, 'lost write'),
    (value_lost, 'lost write'),
    (image_back, 'resurrection'),
    (value_back, 'resurrection'),
    (one_site_differs, 'no convergence'),
    (two_uploads_win, 'bound twice'),
    (wrong_bytes, 'made up'),
    (two_uploads_win, 'not linearizable'),
    (home_forgets, 'not linearizable'),
)


def check_found(history, fault, rule, limit=None):
    """Assert that a rule detects every variant; return their number."""
    judge = checker if rule in checker.RULES else register
    images, count = collections.defaultdict(list), 0
    for event in history:
        images[event.image].append(event)
    cuts = images.pop('', [])
    for events in images.values():
        for faulty in fault(events):
            broken_rules = {
                event.rule for event in judge.violations(cuts + faulty)
            }
            assert rule in broken_rules, faulty
            count += 1
            if count == limit:
                return count
    return count
