# SPDX-License-Identifier: Apache-2.0
"""Client histories at real sites stay consistent under every nemesis."""

import shutil

import pytest
from studylib.history import events, nemeses

from tests.support.harness.requirements import needs_root
from tests.support.records import history_faults
from tests.support.sites.studies import study

pytestmark = pytest.mark.faults


@pytest.mark.long
@needs_root
@pytest.mark.skipif(not shutil.which('go'), reason='needs Go, for porcupine')
@pytest.mark.parametrize('nemesis', nemeses.ALL)
def test_p1_p2_p4_hold_in_ten_runs(nemesis, rng, tmp_path):
    seed = f'--seed={rng.randrange(10**6)}'
    result = study('partitions', '--nemesis', nemesis, seed, '--out', tmp_path)
    assert result['summary']['runs'] == 10
    # These histories are rich enough to expose every injected fault.
    histories = [events.read(path) for path in tmp_path.glob('*.jsonl')]
    for fault, rule in history_faults.FAULTS:
        assert sum(
            history_faults.check_found(history, fault, rule)
            for history in histories
        )


@pytest.mark.long
@needs_root
@pytest.mark.skipif(not shutil.which('go'), reason='needs Go, for porcupine')
@pytest.mark.parametrize('nemesis', ['kill', 'hang', 'partition'])
def test_p1_p4_hold_on_galera_across_sites(nemesis, rng, tmp_path):
    result = study(
        *('partitions', '--backend=galera-shared', '--runs=3'),
        *(f'--nemesis={nemesis}', f'--seed={rng.randrange(10**6)}'),
        *('--out', tmp_path),
    )
    assert result['summary']['failed'] == 0
