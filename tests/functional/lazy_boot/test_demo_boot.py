# SPDX-License-Identifier: Apache-2.0
"""``make demo-boot`` passes its checks, and leaves nothing behind."""

import os
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest
from geolab import guest, processes

from tests.support.harness.requirements import needs_root
from tests.support.sites.labs import TOOLS

pytestmark = [
    pytest.mark.real_servers,
    pytest.mark.long,
    needs_root,
    pytest.mark.skipif(not os.path.exists('/dev/fuse'), reason='needs FUSE'),
    pytest.mark.skipif(bool(guest.missing()), reason=str(guest.missing())),
]


@pytest.mark.parametrize('interrupt', [False, True])
def test_the_demo_cleans_up(interrupt):
    # The lab's socket paths would be too long below tmp_path.
    with (
        tempfile.TemporaryDirectory() as directory,
        subprocess.Popen(
            [sys.executable, TOOLS / 'demo-boot', '--rate', '20'],
            env={**os.environ, 'TMPDIR': directory},
            stdout=subprocess.PIPE,
            text=True,
        ) as demo,
    ):
        output = ''
        for line in demo.stdout:
            output += line
            print(line, end='')
            if 'starts on a lazy base' in line:
                [lab] = Path(directory).glob('geo-boot-*')
                assert directory in Path('/proc/mounts').read_text()
                if interrupt:
                    demo.send_signal(signal.SIGINT)
        assert demo.wait() == (130 if interrupt else 0), output
        assert output.count('login prompt') == (0 if interrupt else 2)
        assert not processes.running(lab) and not os.listdir(directory)
        assert not processes.running(lab / 'rennes/compute')
        assert directory not in Path('/proc/mounts').read_text()
