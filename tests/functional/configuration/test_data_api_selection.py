# SPDX-License-Identifier: Apache-2.0
"""Glance runs unmodified: glance-api.conf selects the data API, the API is
complete, and a configuration error stops the process.
"""

import inspect

import pytest
from glance.db.sqlalchemy import api as sql_api

from glance_geo.db import api
from tests.support.harness import tiers
from tests.support.sites import glance_programs

run = glance_programs.run  # a fixture

# Specific to SQL, or used only by glance-manage.
SQL_ONLY = {
    'get_session',
    'purge_deleted_rows',
    'purge_deleted_rows_from_images',
    'session_for_read',
    'session_for_write',
    'visit_delete_from_select',
}


def unwrapped(function):
    """Return the function under Glance's decorators."""
    function = inspect.unwrap(function)
    while (
        function.__closure__
        and 'self' not in inspect.signature(function).parameters
    ):
        inner = [
            cell.cell_contents
            for cell in function.__closure__
            if inspect.isfunction(cell.cell_contents)
        ]
        if not inner or list(inspect.signature(function).parameters) != [
            'args',
            'kwargs',
        ]:
            break
        function = inspect.unwrap(inner[0])
    return function


def public_functions():
    return {
        name: function
        for name, function in vars(sql_api).items()
        if inspect.isfunction(function)
        and not name.startswith('_')
        and function.__module__
        in (sql_api.__name__, 'glance.common.utils', 'oslo_db.api')
    }


def test_every_function_of_the_data_api_is_there():
    ours = api.load('memory://')
    missing = {
        name for name in public_functions() if not hasattr(ours, name)
    } - SQL_ONLY
    assert not missing


@pytest.mark.parametrize('name', sorted(set(public_functions()) - SQL_ONLY))
def test_signatures_are_those_of_the_installed_glance(name):
    expected = inspect.signature(unwrapped(public_functions()[name]))
    ours = inspect.signature(getattr(api.load('memory://'), name))
    assert [(p.name, p.default) for p in ours.parameters.values()] == [
        (p.name, p.default) for p in expected.parameters.values()
    ]


def last_line(result):
    return result.stderr.strip().splitlines()[-1]


def test_the_configuration_selects_the_geo_data_api(run):
    result = run(is_cold=True)
    assert result.stdout.split() == ['DataAPI'], result.stderr


def test_glance_is_unchanged_without_the_geo_configuration(run):
    result = run('[DEFAULT]\n')
    assert result.stdout.split() == ['module', 'glance.db.sqlalchemy.api'], (
        result.stderr
    )


def test_the_sql_backend_uses_the_glance_data_api(run):
    result = run(metadata='sql')
    assert result.stdout.split() == [
        'BoundedAPI',
        'glance.db.sqlalchemy.api',
    ], result.stderr


@pytest.mark.parametrize(
    'values, expected_text',
    [
        ({'metadata': 'nosuch://x'}, 'nosuch'),
        ({'metadata': 'sqlite:////proc/nothing/m.db'}, '/proc/nothing'),
        ({'site': ''}, 'site_name is not set'),
        ({'site': 'Pa/ris'}, 'site_name'),
        ({'more': 'node_name = Not A Name'}, 'node_name'),
        ({'driver': ''}, 'driver is not glance_geo'),
        ({'driver': 'misspelt'}, 'driver is not glance_geo'),
    ],
)
def test_a_configuration_error_stops_with_one_clear_line(
    run, values, expected_text
):
    result = run(**values)
    assert (
        result.returncode != 0 and 'glance.db.sqlalchemy' not in result.stdout
    )
    assert expected_text in last_line(result), result.stderr
    assert 'Traceback' not in result.stderr


@pytest.mark.parametrize(
    'program',
    tiers.variants(
        ['scrubber', 'cache_prefetcher', 'cache_cleaner', 'cache_pruner'],
        ['scrubber'],
    ),
)
def test_other_glance_programs_use_the_geo_data_api(run, tmp_path, program):
    """These programs read the same configuration file, so they get the same
    data API.
    """
    result = run(
        program=(
            f'import sys\n'
            f'from glance.cmd import {program}\n'
            f'from glance.common import config\n'
            f'from oslo_config import cfg\n'
            f'cfg.CONF(["--config-file", "{tmp_path}/glance-api.conf"], '
            f'project="glance", prog="glance-{program}")\n'
            f'import glance.db\n'
            f'print(type(glance.db.get_api()).__name__)\n'
        )
    )
    assert result.stdout.split() == ['DataAPI'], result.stderr
