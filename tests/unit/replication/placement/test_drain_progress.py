# SPDX-License-Identifier: Apache-2.0
"""The progress of a drain shows the remaining time and the obstacles."""

from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.rates import RateMeter
from glance_geo.core.records.record import Record
from glance_geo.replication.placement.drain import DrainProgress


def make_progress(*sizes):
    """Return the initial progress for images whose IDs are numbers."""
    progress = DrainProgress.for_images(
        read_image_info(Record('image', str(n))) for n in range(len(sizes))
    )
    progress.size = sum(sizes)
    progress.remaining = {str(n): size for n, size in enumerate(sizes)}
    return progress


def test_p9_obstacles_are_summarized_in_one_line():
    progress = make_progress(5, 5, 5, 5, 5)
    assert progress.blocked_reason() == 'not all images have been checked yet'
    progress.scanned = True
    for image in '012':
        progress.mark_pending(image, 'it is on its way to site nantes', 5)
    progress.mark_pending('3', 'its upload here is not over: it is saving', 0)
    progress.mark_stuck('4', 'it does not fit at site rennes')
    assert progress.blocked_reason() == (
        '1 image: it does not fit at site rennes; 3 images: it is on its way '
        'to site nantes; and 1 other reason'
    )
    for image in '01234':
        progress.mark_done(image)
    assert progress.blocked_reason() == (
        'no other site has received all metadata written at this site yet'
    )
    progress.safe = True
    assert progress.blocked_reason() is None
    assert (
        DrainProgress(error='the disk is gone').blocked_reason()
        == 'the disk is gone'
    )


def test_p9_remaining_time_uses_the_recent_rate():
    now = 0.0
    progress, meter = make_progress(1000, 1000), RateMeter(60.0)
    meter.update_total(progress.transferred_bytes, now)
    assert progress.status(meter.rate(now)).seconds_left is None
    now = 10.0
    progress.mark_pending('0', 'it is on its way', 500)
    meter.update_total(progress.transferred_bytes, now)
    status = progress.status(meter.rate(now))
    assert (status.done, status.bytes, status.bytes_done) == (0, 2000, 500)
    assert (status.bytes_per_second, status.seconds_left) == (50, 30)
    # No data moved for more than a minute.
    now = 100.0
    meter.update_total(progress.transferred_bytes, now)
    assert progress.status(meter.rate(now)).seconds_left is None
    progress.mark_done('0')
    progress.mark_done('1')
    now = 110.0
    meter.update_total(progress.transferred_bytes, now)
    status = progress.status(meter.rate(now))
    assert (status.done, status.bytes_done, status.seconds_left) == (
        2,
        2000,
        None,
    )
