# SPDX-License-Identifier: Apache-2.0
"""The block encoder as a real child process."""

import os
import subprocess
from unittest import mock

import pytest

from glance_geo.assembly.encoder import ChildEncoder, run_in_child
from glance_geo.core import errors
from glance_geo.core.transfer.blocks import ImageData
from glance_geo.replication.transfer import encoder
from tests.support.image_data import chunks
from tests.support.image_data.qcow2_images import disk, update

store = chunks.store  # a fixture


@pytest.fixture
def job(store, rng):
    """A job whose output does not fit into a pipe."""
    old = disk(rng, 1 << 20)
    base, new = (
        ImageData(image, chunks.put(store, data, image).manifest)
        for image, data in (('base', old), ('new', update(rng, old, 0.4)))
    )
    return encoder.Job(new, [None, base], [[], []])


@pytest.fixture
def run(tmp_path, store):
    return lambda job: run_in_child(str(tmp_path / 'chunks'), job)


@pytest.fixture
def children(monkeypatch):
    """The processes that the test has started."""
    started = []

    class Recorded(subprocess.Popen):
        def __enter__(self):
            started.append(self)
            return self

    monkeypatch.setattr(subprocess, 'Popen', Recorded)
    return started


def test_the_child_has_the_same_results_as_a_thread(store, job, run):
    outputs = list(run(job))
    assert outputs == list(encoder.run(store, job))
    assert outputs[0].choice == 1 and len(outputs[1].data) > 1 << 17


def test_a_reversed_job_makes_the_same_blocks(store, rng):
    """A block omits the chunks that an earlier block of the image has."""
    stored = chunks.put(store, disk(rng, 6 << 20) * 2, 'repeated')
    job = encoder.Job(ImageData('repeated', stored.manifest), [None], [[]])
    _, *forward = encoder.run(store, job)
    _, *backward = encoder.run(store, job._replace(is_reversed=True))
    assert len(forward) > 2 and backward == forward[::-1]


def test_the_child_is_idle_and_exits_with_the_agent(job, run, children):
    outputs = run(job)
    next(outputs)
    (child,) = children
    assert os.sched_getscheduler(child.pid) == os.SCHED_IDLE
    # The kernel closes this pipe when the agent is killed. Nothing reads the
    # child's output, so it cannot have finished its job.
    child.stdin.close()
    assert child.wait(120) == 0
    outputs.close()


def test_a_killed_child_is_reported(job, run, children):
    outputs = run(job)
    next(outputs)
    children[0].kill()
    with pytest.raises(errors.GeoError, match='exited with status -9'):
        list(outputs)


def test_a_stopped_agent_leaves_no_child(tmp_path, job, children):
    runner = ChildEncoder(str(tmp_path / 'chunks'))
    runner.stop()
    with pytest.raises(errors.GeoError):
        list(runner(job))
    assert children[0].returncode == -9


def test_the_error_of_a_job_reaches_the_agent(run):
    job = encoder.Job(ImageData('evicted', bytes(32)), [None], [[]])
    with pytest.raises(errors.GeoError, match='not stored|missing'):
        list(run(job))


def test_a_child_that_cannot_start_is_reported(job, run):
    with (
        mock.patch('sys.executable', '/nonexistent'),
        pytest.raises(errors.GeoError, match='cannot run the encoder'),
    ):
        list(run(job))
