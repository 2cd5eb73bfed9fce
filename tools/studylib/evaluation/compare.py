# SPDX-License-Identifier: Apache-2.0
"""Detect significant latency changes between two commits.

Both commits run at once, as two sites each, and serve the same round of
requests in random order. Pairs of rounds are compared with the exact sign
test, which assumes no distribution, and with the correction of Holm (1979) for
multiple comparisons. Two processes of the same code differ by a few per cent
for their whole lifetime, which more rounds cannot average out. Both commits
are therefore started several times, and a change must appear after each start.
"""

import collections
import math
import random
import statistics
import time
from pathlib import Path

from geolab import environments
from tqdm import tqdm

from studylib import scratch
from studylib.evaluation import scenarios
from studylib.evaluation.clouds import CORE, EDGE, LabCloud, Settings
from studylib.evaluation.matrix import Deployment

STARTS = 3
LEVEL = 0.01
LEAST = 1.05
TEST = (
    f'two-sided sign test on pairs of rounds, Holm-corrected, p < {LEVEL}; '
    f'and {LEAST - 1:.0%} or more after each of {STARTS} starts'
)
_IMAGE_BYTES = 4 << 20

Starts = list[list[tuple[float, float]]]
"""For each start, (old, new) ms of each round."""


def sign_test(pairs: list[tuple[float, float]]) -> float:
    """Return the two-sided p-value of the sign test on (old, new) pairs."""
    up = sum(new > old for old, new in pairs)
    down = sum(new < old for old, new in pairs)
    tail = sum(math.comb(up + down, n) for n in range(min(up, down) + 1))
    return min(1.0, 2 * tail / 2 ** (up + down))


def _ratio(pairs):
    return statistics.median(new / old for old, new in pairs)


def judge(times: dict[str, Starts]) -> dict[str, dict]:
    """Return medians, ratio, corrected ``p`` and ``change`` by kind."""
    pairs = {kind: sum(starts, []) for kind, starts in times.items()}
    verdicts, corrected = {}, 0.0
    ranked = sorted(
        (sign_test(samples), kind) for kind, samples in pairs.items()
    )
    for rank, (p_value, kind) in enumerate(ranked):
        corrected = min(1.0, max(corrected, p_value * (len(ranked) - rank)))
        ratios, change = [_ratio(start) for start in times[kind]], None
        if corrected < LEVEL and min(ratios) >= LEAST:
            change = 'slower'
        elif corrected < LEVEL and max(ratios) <= 1 / LEAST:
            change = 'faster'
        verdicts[kind] = {
            'old_ms': statistics.median(old for old, _ in pairs[kind]),
            'new_ms': statistics.median(new for _, new in pairs[kind]),
            'ratio': _ratio(pairs[kind]),
            'p': corrected,
            'change': change,
        }
    return {kind: verdicts[kind] for kind in times}


class _OnLoopback(LabCloud):
    """Needs no root, and has no links to shape."""

    def up(self):
        self.lab.up(self.names, **self._options)
        self.sites = self.lab.sites


def _round(cloud, number):
    times = dict(scenarios.one_round(cloud, number))

    def timed(kind, ask, argument):
        began = time.perf_counter()
        answer = ask(argument)
        times[kind] = 1000 * (time.perf_counter() - began)
        return answer

    data, user = (
        random.Random(number).randbytes(_IMAGE_BYTES),
        cloud.user(EDGE),
    )
    image = timed('upload', user.create, data)
    cloud.wait_until_shown(image, 'active')
    timed('download', user.download, image)
    timed('download at another site', cloud.user(CORE).download, image)
    user.delete(image)
    cloud.wait_until_shown(image, None)
    return times


def _one_start(clouds, numbers, rng):
    """Return (old, new) ms of each round, by kind."""
    for cloud in rng.sample(clouds, 2):
        cloud.up()
        cloud.populate()
        _round(cloud, -1)  # The first one loads modules.
    pairs = collections.defaultdict(list)
    for number in numbers:
        took = {side: _round(side, number) for side in rng.sample(clouds, 2)}
        old, new = (took[cloud] for cloud in clouds)
        for kind in old:
            pairs[kind].append((old[kind], new[kind]))
    for cloud in clouds:
        cloud.down()
    return pairs


def run(old: str, new: str, engine: str, rounds: int, seed: int) -> dict:
    """Measure two commits; return the results as a JSON document."""
    rng, times = random.Random(seed), collections.defaultdict(list)
    with scratch.of(Path('compare')) as folder:
        codes = {
            side: environments.of_commit(commit, folder / side)
            for side, commit in (('old', old), ('new', new))
        }
        for start in range(1, STARTS + 1):
            clouds = []
            for side, code in codes.items():
                cloud = _OnLoopback(
                    folder / f'{side}{start}',
                    Deployment(engine, 2),
                    Settings(),
                )
                cloud.lab.code = dict.fromkeys(cloud.names, code)
                clouds.append(cloud)
            numbers = tqdm(
                range(rounds),
                f'start {start} of {STARTS}',
                disable=None,
                leave=False,
            )
            for kind, pairs in _one_start(clouds, numbers, rng).items():
                times[kind].append(pairs)
    kinds = judge(times)
    summary = {
        change: [kind for kind in kinds if kinds[kind]['change'] == change]
        for change in ('slower', 'faster')
    }
    return {'summary': summary, 'test': TEST, 'kinds': kinds}


def table(results: dict) -> str:
    """Return the results as text."""
    lines = [f'{"median ms":30}{"old":>8}{"new":>8}{"ratio":>7}{"p":>9}']
    lines += [
        f'{kind:30}{row["old_ms"]:8.1f}{row["new_ms"]:8.1f}'
        f'{row["ratio"]:7.2f}{row["p"]:9.1g}  {row["change"] or ""}'.rstrip()
        for kind, row in results['kinds'].items()
    ]
    lines += [
        f'{change.capitalize()}: {"; ".join(kinds) or "nothing"}'
        for change, kinds in results['summary'].items()
    ]
    return '\n'.join([*lines, f'Test: {results["test"]}.'])
