# SPDX-License-Identifier: Apache-2.0
"""P5: chunks come from whoever has them, each about once, however many fetch
an image, and whatever some of them do."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.swarm_simulation import Readers

# Chunks a second over a link of 10 Mbit/s, about.
RATE = 50.0
DELAY = 0.025


def alone(chunks):
    crowd = Readers(chunks, DELAY)
    return crowd.run([crowd.origin('paris', RATE)], [crowd.add('a', RATE)])


def sites(crowd, count, rate=RATE):
    return [crowd.add(f'site{n}', rate) for n in range(count)]


# -- a crowd ------------------------------------------------------------------
@pytest.mark.parametrize('seed', range(3))
def test_p5_an_origin_sends_a_crowd_each_chunk_about_once(seed):
    crowd = Readers(1500, DELAY, seed)
    paris = crowd.origin('paris', RATE)
    seconds = crowd.run([paris], sites(crowd, 10))
    assert sum(paris.sent.values()) <= 1.05 * 1500
    assert seconds <= 1.3 * alone(1500)
    assert max(crowd.came.values()) <= 1.02 * 1500
    assert crowd.failures == []


@pytest.mark.parametrize('what', ['stalls', 'lies'])
def test_p5_one_of_a_crowd_that_gives_no_more_holds_up_nobody(what):
    crowd = Readers(1500, DELAY)
    paris = crowd.origin('paris', RATE)
    gone, *others = sites(crowd, 10)
    crowd.clock.at(15.0, setattr, gone, what, True)
    seconds = crowd.run([paris], others, also=[gone])
    assert sum(paris.sent.values()) <= 1.2 * 1500
    assert seconds <= 1.4 * alone(1500)
    assert crowd.failures == []


def test_p5_slow_members_of_a_crowd_do_not_set_its_pace():
    crowd = Readers(1000, DELAY)
    paris = crowd.origin('paris', RATE)
    slow = [crowd.add(f'slow{n}', RATE / 10, RATE) for n in range(4)]
    seconds = crowd.run([paris], sites(crowd, 6) + slow)
    assert seconds <= 2.5 * alone(1000)


# -- one reader, several sources ----------------------------------------------
def test_p5_two_sources_take_half_the_time_and_give_nothing_twice():
    crowd = Readers(1000, DELAY)
    both = [crowd.origin(name, RATE) for name in ('paris', 'nantes')]
    reader = crowd.add('metz', RATE, 4 * RATE)
    assert crowd.run(both, [reader]) <= 0.55 * alone(1000)
    assert crowd.came[reader.name] == 1000


@pytest.mark.parametrize('bad', [{'up': RATE / 20}, {'stalls': True}])
def test_p5_a_source_that_slows_or_stalls_is_replaced(bad):
    crowd = Readers(1000, DELAY)
    paris = crowd.origin('paris', RATE)
    other = crowd.origin('nantes', **{'up': RATE, **bad})
    reader = crowd.add('metz', RATE)
    assert crowd.run([other, paris], [reader]) <= 1.4 * alone(1000)
    assert crowd.came[reader.name] <= 1.05 * 1000


@st.composite
def narrowing(draw):
    """Sources of which one stays as fast as it is, and the others come to
    drip. Each seems fast then: its requests do not end."""
    chunks = draw(st.sampled_from([200, 1000, 2500]))
    delay = draw(st.sampled_from([0.001, DELAY, 0.15]))
    crowd = Readers(chunks, delay, draw(st.integers(0, 99)))
    sound = crowd.origin('paris', draw(st.sampled_from([20, 100, 400])))
    origins = [sound]
    for number in range(draw(st.integers(1, 3))):
        its = crowd.origin(f'slow{number}', draw(st.sampled_from([100, 1000])))
        when = draw(st.sampled_from([0, 0.1, 0.5, 2]))
        rate = draw(st.sampled_from([0.2, 1, 3]))
        crowd.clock.at(when, setattr, its, 'up', rate)
        origins.append(its)
    # They are asked in this order.
    crowd.nodes = {its.name: its for its in draw(st.permutations(origins))}
    return crowd, origins, chunks / sound.up


@given(narrowing())
def test_p6_links_that_become_narrow_hold_up_no_read(world):
    crowd, origins, by_the_sound_one = world
    reader = crowd.add('metz', 10_000)
    assert crowd.run(origins, [reader]) <= by_the_sound_one + 30
    assert crowd.came[reader.name] <= 1.1 * crowd.tables.chunks + 50


@pytest.mark.parametrize('rate', [1, 3, 10])
def test_p5_the_only_link_that_becomes_narrow_carries_nothing_twice(rate):
    crowd = Readers(1000, DELAY)
    paris = crowd.origin('paris', 400)
    crowd.clock.at(1.0, setattr, paris, 'up', rate)
    reader = crowd.add('metz', 10_000)
    crowd.run([paris], [reader])
    assert crowd.came[reader.name] <= 1.06 * 1000


# -- whatever they do ---------------------------------------------------------
@st.composite
def worlds(draw):
    """Sources of which one at least gives each chunk; others may do harm."""
    chunks = draw(st.integers(1, 200))
    crowd = Readers(chunks, draw(st.sampled_from([0.001, 0.1])))
    rates = st.sampled_from([10.0, 100.0])
    split = draw(st.integers(0, chunks))
    honest = [
        crowd.origin('paris', draw(rates), range(split)),
        crowd.origin('nantes', draw(rates), range(split, chunks)),
    ]
    for number in range(draw(st.integers(0, 3))):
        does = draw(st.sampled_from(['stalls', 'lies', 'blames']))
        honest.append(
            crowd.origin(f'bad{number}', draw(rates), **{does: True})
        )
    readers = [
        crowd.add(f'site{number}', draw(rates))
        for number in range(draw(st.integers(1, 4)))
    ]
    return crowd, draw(st.permutations(honest)), readers


@settings(max_examples=60)
@given(worlds())
def test_p2_a_transfer_ends_if_each_chunk_is_somewhere(world):
    crowd, origins, readers = world
    crowd.run(origins, readers, 300.0)
