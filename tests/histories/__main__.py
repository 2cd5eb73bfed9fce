# SPDX-License-Identifier: Apache-2.0
"""Run histories: ``python -m tests.histories FAMILY SEED``, or many with
``--count``. A failing history is shrunk and printed as a script.
"""

import argparse
import collections
import logging
import time

from tests.histories import history


def main() -> None:
    parser = argparse.ArgumentParser(
        prog='python -m tests.histories', description=__doc__
    )
    parser.add_argument('family', choices=[*history.FAMILIES, 'all'])
    parser.add_argument('seed', type=int)
    parser.add_argument(
        '--count',
        type=int,
        default=1,
        help='number of histories to run, with consecutive seeds',
    )
    parser.add_argument(
        '--whole',
        action='store_true',
        help='print a failing history without shrinking it',
    )
    args = parser.parse_args()
    logging.disable()
    for family in history.FAMILIES if args.family == 'all' else [args.family]:
        start_time, failures_by_kind = (
            time.monotonic(),
            collections.defaultdict(list),
        )
        for seed in range(args.seed, args.seed + args.count):
            failure = history.run(family, seed)
            if failure is not None:
                failures_by_kind[failure.problem.kind].append(failure)
        seconds_each = (time.monotonic() - start_time) / args.count
        print(
            f'{family}: {args.count} histories,'
            f' {seconds_each * 1000:.0f} ms each;'
            f' failed: {sum(map(len, failures_by_kind.values()))}',
            flush=True,
        )
        for kind, failures in sorted(failures_by_kind.items()):
            # Print only the shortest. The others probably have the same cause.
            print(f'-- {kind}: seeds {[f.seed for f in failures][:10]}')
            shortest = min(failures, key=lambda failure: len(failure.steps))
            print(
                (
                    shortest if args.whole else history.shrink(shortest)
                ).script(),
                flush=True,
            )


main()
