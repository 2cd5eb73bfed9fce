# SPDX-License-Identifier: Apache-2.0
"""Test infrastructure: seeds, ports for parallel runs, and default paths."""

import os
from pathlib import Path

import hypothesis
import pytest
from geolab import isolation, planning

from tests.support.harness import preloaded, seeds
from tests.support.servers import servers


def test_a_test_has_one_seed_unless_another_is_asked_for(monkeypatch):
    monkeypatch.delenv(seeds.VARIABLE, raising=False)
    assert seeds.seed_of('a') == seeds.seed_of('a') == 3904355907
    assert seeds.seed_of('a') != seeds.seed_of('b')
    monkeypatch.setenv(seeds.VARIABLE, '7')
    assert seeds.seed_of('a') == seeds.seed_of('b') == 7
    monkeypatch.setenv(seeds.VARIABLE, seeds.FRESH)
    assert len({seeds.seed_of('a') for _ in range(10)}) > 1


def test_hypothesis_follows_the_seed_setting():
    assert hypothesis.settings.default.derandomize is (seeds.given() is None)


def test_what_is_generated_is_marked(rng, request):
    assert request.node.get_closest_marker('generated')


@hypothesis.given(hypothesis.strategies.none())
def test_what_hypothesis_generates_is_marked(_):
    pass


def test_both_kinds_are_chosen_by_their_mark(request):
    marked = {
        item.name
        for item in request.session.items
        if item.path == request.path and item.get_closest_marker('generated')
    }
    assert marked in (
        {
            'test_what_is_generated_is_marked',
            'test_what_hypothesis_generates_is_marked',
        },
        set(),
    ), marked


def test_ports_come_from_the_assigned_range_without_repeats(monkeypatch):
    monkeypatch.setenv(planning.PORTS_VARIABLE, '20000-20019')
    monkeypatch.setattr(planning, '_allocated_ports', set())
    ports = planning.free_ports()
    first = {next(ports), servers.free_port()}
    rest = {*ports, *planning.free_ports()}
    assert not first & rest and first | rest <= set(range(20000, 20020))
    with pytest.raises(RuntimeError, match=planning.PORTS_VARIABLE):
        servers.free_port()


def test_programs_do_not_write_to_the_default_directories(tmp_path):
    program = (
        'from glance_geo.assembly import metadata\n'
        'from glance_geo.cmd import configuration\n'
        'records = metadata.records(configuration.read([], "test"))\n'
        'print(records.backend.file)'
    )
    result = preloaded.run_python(
        program, tmp_path, OS_GLANCE_GEO__SITE_NAME='paris'
    )
    expected = Path(
        os.environ[isolation.SCRATCH_VARIABLE], 'metadata.db'
    ).resolve()
    assert result.stdout.split() == [str(expected)], result.stderr
