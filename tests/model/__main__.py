# SPDX-License-Identifier: Apache-2.0
"""Run the histories of some seeds, and print one line for each."""

import argparse
import logging
import traceback

from tests.model import history
from tests.model.known_faults import KNOWN_FAULTS

parser = argparse.ArgumentParser('python -m tests.model', description=__doc__)
parser.add_argument('seeds', metavar='SEED', nargs='+', type=int)
parser.add_argument(
    '--shorten', action='store_true', help='print a short history that fails'
)
parser.add_argument('--log', action='store_true', help="print the agents' log")
arguments = parser.parse_args()
logging.getLogger('glance_geo').propagate = arguments.log
for seed in arguments.seeds:
    steps = history.generate(seed)
    failure = history.failure_of(steps, KNOWN_FAULTS)
    print(seed, repr(failure) if failure else 'passed', flush=True)
    if failure and arguments.shorten:
        traceback.print_exception(failure)
        print(history.shorten(steps, failure, KNOWN_FAULTS), flush=True)
