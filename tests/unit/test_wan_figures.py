# SPDX-License-Identifier: Apache-2.0
"""How ``tools/bench wan`` summarizes its measurements."""

import pytest
import zstandard
from benchlib import wanfigures, wanreport
from benchlib.wanimages import REBUILT, SERIES, UPGRADED, SubstitutedFile
from benchlib.wanreadings import goodput


def row(image='first', **values):
    return {
        **{'system': 'glance_geo', 'cc': 'bbr', 'delay': 100.0, 'loss': 0.0},
        **{'image': image, 'whole': True, 'first_byte': 0.3, 'goodput': 0.9},
        **{'seconds': 2.0, 'bytes': 3 << 20, 'share': 0.3, 'cpu': 0.5},
        **{'void': False, **values},
    }


def results(*rows, **tried):
    return {
        **{'rows': list(rows), 'not_installed': [], **tried},
        **{'images': {}, 'limit': 60.0, 'cpus': 2, 'failures': []},
    }


def measured(measurements):
    figures = wanfigures.summary(measurements).items()
    return {name: figure for name, figure in figures if figure is not None}


def test_the_summary_has_the_worst_of_each():
    long = {'image': 'long', 'loss': 1.0}
    some = {'seconds': 4.0, 'origin_sent': 1000, 'bytes': 1000, 'void': False}
    many = {'seconds': 6.0, 'origin_sent': 1100, 'bytes': 9000, 'void': True}
    measurements = results(
        row(),
        row(delay=25.0, first_byte=0.35, void=True),
        row(delay=0.0, first_byte=9.0, share=0.31),
        row('updated', first_byte=0.5, share=0.14),
        row(**long, goodput=0.8),
        row(**long, goodput=0.5, cc='cubic'),
        # Ignored: runs with retransmissions, other systems and partial reads.
        row(loss=1.0, share=0.9, first_byte=5.0),
        row(system='rsync -z', share=0.5, first_byte=None),
        row('third', whole=False, share=0.01, first_byte=None),
        crowd={'sites': 10, 'link': 'x', 'alone': some, 'crowd': many},
    )
    assert measured(measurements) == {
        'bytes_first': 0.31,
        'bytes_updated': 0.14,
        'goodput_cubic': 0.5,
        'goodput_bbr': 0.8,
        'crowd_origin': 1.1,
        'crowd_time': 1.5,
        'first_byte_rtts': 3.0,
    }
    assert wanfigures.void(measurements) == ['crowd_time', 'first_byte_rtts']
    measurements['failures'].append('site3: no bits')
    text = wanreport.table(measurements)
    assert '>2' in text and 'rsync -z' in text and '2.00*' in text
    assert 'Failed: site3: no bits' in text
    assert max(map(len, text.splitlines())) <= 110
    assert set(wanfigures.summary(results()).values()) == {None}


def test_each_trial_yields_the_figure_of_its_goal():
    def took(moved, seconds=1.0, **more):
        return {
            **{'bytes': moved, 'origin_sent': moved, 'seconds': seconds},
            **{'void': False, **more},
        }

    measurements = results(
        crowd={
            **{'sites': 10, 'link': 'x', 'alone': took(100)},
            **{'crowd': took(100), 'killed': took(120, 1.05)},
        },
        ranges=took(90, stored=100),
        cuts={'whole': took(100), 'cut': took(101, 11.0)},
        series={
            **dict.fromkeys(SERIES, took(25, not_zero=100)),
            REBUILT: took(10, not_zero=100),
            UPGRADED: took(40, not_zero=200),
        },
        memory=took(1, size=2e10, above_idle={'a': 9 << 20, 'b': 7 << 20}),
    )
    assert measured(measurements) == {
        'crowd_origin': 1.0,
        'crowd_time': 1.0,
        'crowd_killed': 1.2,
        'bytes_rebuilt': 0.1,
        'bytes_upgraded': 0.2,
        'bytes_series': 0.2222,
        'bytes_ranges': 0.9,
        'bytes_cuts': 1.01,
        'memory_mib': 9.0,
    }
    text = wanreport.table(measurements)
    assert '20 GB' in text and REBUILT in text and 'killed' in text


def test_goodput_counts_from_the_first_quarter_on():
    ramp = [(1.0, 10), (2.0, 100), (3.0, 200), (4.0, 300), (4.5, 400)]
    assert goodput(ramp, None) == 300 / 2.5
    # A tenth of the bytes were headers or duplicates.
    assert goodput(ramp, 360) == pytest.approx(0.9 * 300 / 2.5)
    assert goodput([(0.5, 100)], None) == 200
    assert goodput([(0.5, 0), (1.0, 0)], None) == 0


def test_disguised_image_differs_but_compresses_alike(tmp_path):
    data = (b'a line of text\n' * 9 + bytes(100)) * 3000
    path = tmp_path / 'x.raw'
    path.write_bytes(data)

    def disguised(seed):
        source = SubstitutedFile(path, seed)
        try:
            return b''.join(iter(lambda: source.read(10_000), b''))
        finally:
            source.close()

    one, other = disguised('a'), disguised('b')
    assert one == disguised('a')
    assert len({data, one, other}) == 3
    assert one.count(0) == data.count(0)
    sizes = [
        len(zstandard.compress(content)) for content in (data, one, other)
    ]
    assert max(sizes) < 1.1 * min(sizes)
