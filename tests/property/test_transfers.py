# SPDX-License-Identifier: Apache-2.0
"""P5: each chunk is fetched about once from any source that has it, for any
number of readers and despite faulty nodes.
"""

import functools

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support import seeds
from tests.support.swarm_simulation import Readers
from tests.support.tiers import variants

# Approximate chunks per second over a 10 Mbit/s link.
RATE = 50.0
DELAY = 0.025


@functools.cache
def single_reader_seconds(chunks):
    swarm = Readers(chunks, DELAY)
    return swarm.run([swarm.origin('paris', RATE)], [swarm.add('a', RATE)])


def sites(swarm, count, rate=RATE):
    return [swarm.add(f'site{n}', rate) for n in range(count)]


# -- many readers -------------------------------------------------------------
@pytest.mark.parametrize('seed', variants(range(3), [0]))
def test_p5_an_origin_sends_each_chunk_to_a_swarm_about_once(seed):
    swarm = Readers(1500, DELAY, seed)
    paris = swarm.origin('paris', RATE)
    seconds = swarm.run([paris], sites(swarm, 10))
    assert sum(paris.sent.values()) <= 1.05 * 1500
    assert seconds <= 1.3 * single_reader_seconds(1500)
    assert max(swarm.came.values()) <= 1.02 * 1500
    # Two requests to the origin and one to each member, each in a thread.
    assert max(node.peak_requests for node in swarm.nodes.values()) <= 11
    assert swarm.failures == []


@pytest.mark.parametrize('what', ['stalls', 'lies'])
def test_p5_a_faulty_swarm_member_does_not_delay_the_others(what):
    swarm = Readers(1500, DELAY)
    paris = swarm.origin('paris', RATE)
    faulty, *others = sites(swarm, 10)
    swarm.clock.at(15.0, setattr, faulty, what, True)
    seconds = swarm.run([paris], others, also=[faulty])
    assert sum(paris.sent.values()) <= 1.2 * 1500
    assert seconds <= 1.4 * single_reader_seconds(1500)
    assert swarm.failures == []


def test_p5_slow_members_do_not_limit_the_speed_of_a_swarm():
    swarm = Readers(1000, DELAY)
    paris = swarm.origin('paris', RATE)
    slow = [swarm.add(f'slow{n}', RATE / 10, RATE) for n in range(4)]
    seconds = swarm.run([paris], sites(swarm, 6) + slow)
    assert seconds <= 2.5 * single_reader_seconds(1000)


# -- one reader, several sources ----------------------------------------------
def test_p5_two_sources_halve_the_time_without_duplicates():
    swarm = Readers(1000, DELAY)
    both = [swarm.origin(name, RATE) for name in ('paris', 'nantes')]
    reader = swarm.add('metz', RATE, 4 * RATE)
    assert swarm.run(both, [reader]) <= 0.55 * single_reader_seconds(1000)
    assert swarm.came[reader.name] == 1000


@pytest.mark.parametrize('bad', [{'up': RATE / 20}, {'stalls': True}])
def test_p5_a_source_that_slows_or_stalls_is_replaced(bad):
    swarm = Readers(1000, DELAY)
    paris = swarm.origin('paris', RATE)
    other = swarm.origin('nantes', **{'up': RATE, **bad})
    reader = swarm.add('metz', RATE)
    assert swarm.run([other, paris], [reader]) <= 1.4 * single_reader_seconds(
        1000
    )
    assert swarm.came[reader.name] <= 1.05 * 1000


@st.composite
def degrading_sources(draw):
    """Sources of which one keeps its speed while the others become very slow.

    The slow sources still appear fast, because their requests do not finish.
    """
    chunks = draw(st.sampled_from([200, 1000, 2500]))
    delay = draw(st.sampled_from([0.001, DELAY, 0.15]))
    swarm = Readers(chunks, delay, draw(st.integers(0, 99)))
    healthy = swarm.origin('paris', draw(st.sampled_from([20, 100, 400])))
    origins = [healthy]
    for number in range(draw(st.integers(1, 3))):
        source = swarm.origin(
            f'slow{number}', draw(st.sampled_from([100, 1000]))
        )
        when = draw(st.sampled_from([0, 0.1, 0.5, 2]))
        rate = draw(st.sampled_from([0.2, 1, 3]))
        swarm.clock.at(when, setattr, source, 'up', rate)
        origins.append(source)
    # The sources are queried in this order.
    swarm.nodes = {
        source.name: source for source in draw(st.permutations(origins))
    }
    return swarm, origins, chunks / healthy.up


@settings(max_examples=seeds.examples(15, 100))
@given(degrading_sources())
def test_p6_degraded_links_do_not_delay_a_read(world):
    swarm, origins, healthy_source_seconds = world
    reader = swarm.add('metz', 10_000)
    assert swarm.run(origins, [reader]) <= healthy_source_seconds + 30
    assert swarm.came[reader.name] <= 1.1 * swarm.tables.chunks + 50


@pytest.mark.parametrize('rate', [1, 3, 10])
def test_p5_a_single_degraded_link_carries_few_duplicates(rate):
    swarm = Readers(1000, DELAY)
    paris = swarm.origin('paris', 400)
    swarm.clock.at(1.0, setattr, paris, 'up', rate)
    reader = swarm.add('metz', 10_000)
    swarm.run([paris], [reader])
    assert swarm.came[reader.name] <= 1.06 * 1000


# -- faulty sources -----------------------------------------------------------
@st.composite
def worlds(draw):
    """Sources of which at least one serves each chunk; the others may be
    faulty.
    """
    chunks = draw(st.integers(1, 200))
    swarm = Readers(chunks, draw(st.sampled_from([0.001, 0.1])))
    rates = st.sampled_from([10.0, 100.0])
    split = draw(st.integers(0, chunks))
    honest = [
        swarm.origin('paris', draw(rates), range(split)),
        swarm.origin('nantes', draw(rates), range(split, chunks)),
    ]
    for number in range(draw(st.integers(0, 3))):
        fault = draw(st.sampled_from(['stalls', 'lies', 'blames']))
        honest.append(
            swarm.origin(f'bad{number}', draw(rates), **{fault: True})
        )
    readers = [
        swarm.add(f'site{number}', draw(rates))
        for number in range(draw(st.integers(1, 4)))
    ]
    return swarm, draw(st.permutations(honest)), readers


@settings(max_examples=60)
@given(worlds())
def test_p2_a_transfer_completes_if_each_chunk_has_a_source(world):
    swarm, origins, readers = world
    swarm.run(origins, readers, 300.0)
    assert swarm.failures == []
