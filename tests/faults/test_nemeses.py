# SPDX-License-Identifier: Apache-2.0
"""All that clients of real sites are told is true, whatever strikes."""

import shutil

import pytest
from studylib.history import events, nemeses

from tests.support import history_faults
from tests.support.studies import needs_root, study


@pytest.mark.long
@needs_root
@pytest.mark.skipif(not shutil.which('go'), reason='needs Go, for porcupine')
@pytest.mark.parametrize('nemesis', nemeses.ALL)
def test_p1_p2_p4_hold_in_ten_runs(nemesis, rng, tmp_path):
    seed = f'--seed={rng.randrange(10**6)}'
    found = study('partitions', '--nemesis', nemesis, seed, '--out', tmp_path)
    assert found['summary']['runs'] == 10
    # These histories have enough in them for every fault to show.
    histories = [events.read(path) for path in tmp_path.glob('*.jsonl')]
    for fault, rule in history_faults.FAULTS:
        assert sum(
            history_faults.check_found(its, fault, rule) for its in histories
        )
