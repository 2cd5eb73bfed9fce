# SPDX-License-Identifier: Apache-2.0
"""Faults that are planted into a sound history, wherever one fits.

Each function gets the events of one image, and yields them as they would be
with the fault.
"""

import collections
from dataclasses import replace

from studylib.history import checker, register
from studylib.history.events import OK, REFUSED

_EMPTY = {'status': 'queued', 'checksum': None, 'tags': [], 'notes': []}


def _done(events, kind):
    return [its for its in events if (its.kind, its.outcome) == (kind, OK)]


def _last(events):
    return _done(events, 'final')[0].shown


def _ending(events, shown):
    return [
        replace(its, shown=shown) if its.kind == 'final' else its
        for its in events
    ]


def image_lost(events):
    tried = {its.kind for its in events if its.outcome != REFUSED}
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
        yield [other if its is final else its for its in events]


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


def check_found(history, fault, rule):
    """Check that a rule finds a fault at each place; return at how many."""
    judge = checker if rule in checker.RULES else register
    images, count = collections.defaultdict(list), 0
    for event in history:
        images[event.image].append(event)
    cuts = images.pop('', [])
    for events in images.values():
        for faulty in fault(events):
            found = {its.rule for its in judge.violations(cuts + faulty)}
            assert rule in found, faulty
            count += 1
    return count
