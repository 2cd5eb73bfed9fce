# SPDX-License-Identifier: Apache-2.0
"""Who waits for a site to hand on what it has is told how long, and why."""

from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.records.record import Record
from glance_geo.core.transfer.stats import RateMeter
from glance_geo.replication.placement.drain_progress import DrainProgress


def found(*sizes):
    """Return that nothing of some images was handed on; their ids are
    numbers."""
    made = DrainProgress.for_images(
        read_image_info(Record('image', str(n))) for n in range(len(sizes))
    )
    made.size = sum(sizes)
    made.left = {str(n): size for n, size in enumerate(sizes)}
    return made


def test_p9_one_line_says_what_stands_in_the_way():
    made = found(5, 5, 5, 5, 5)
    assert made.obstacle() == 'not every image was looked at yet'
    made.looked = True
    for image in '012':
        made.wait(image, 'it is on its way to site nantes', 5)
    made.wait('3', 'its upload here is not over: it is saving', 0)
    made.stick('4', 'it does not fit at site rennes')
    assert made.obstacle() == (
        '1 image: it does not fit at site rennes; 3 images: it is on its way '
        'to site nantes; and 1 other reason'
    )
    for image in '01234':
        made.end(image)
    assert made.obstacle() == (
        'no other site has all that was written here yet'
    )
    made.safe = True
    assert made.obstacle() is None
    assert (
        DrainProgress(error='the disk is gone').obstacle()
        == 'the disk is gone'
    )


def test_p9_what_is_left_takes_as_long_as_of_late():
    now = 0.0
    made, meter = found(1000, 1000), RateMeter(60.0)
    meter.update_total(made.moved, now)
    assert made.status(meter.rate(now))['seconds_left'] is None
    now = 10.0
    made.wait('0', 'it is on its way', 500)
    meter.update_total(made.moved, now)
    told = made.status(meter.rate(now))
    assert (told['done'], told['bytes'], told['bytes_done']) == (0, 2000, 500)
    assert (told['bytes_per_second'], told['seconds_left']) == (50, 30)
    # Nothing more came for more than a minute.
    now = 100.0
    meter.update_total(made.moved, now)
    assert made.status(meter.rate(now))['seconds_left'] is None
    made.end('0')
    made.end('1')
    now = 110.0
    meter.update_total(made.moved, now)
    told = made.status(meter.rate(now))
    assert (told['done'], told['bytes_done'], told['seconds_left']) == (
        2,
        2000,
        None,
    )
