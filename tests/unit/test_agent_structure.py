# SPDX-License-Identifier: Apache-2.0
"""The agent takes time and threads from its runtime, and its collaborators
from constructors. Deterministic simulation depends on both rules.
"""

import ast
from pathlib import Path

import glance_geo

ROOT = Path(glance_geo.__file__).parent
AGENT = sorted((ROOT / 'replication').rglob('*.py'))

_SYSTEM_CALLS = {
    'time.monotonic',
    'time.perf_counter',
    'time.sleep',
    'time.time',
    'time.time_ns',
    'datetime.datetime.now',
    'threading.Thread',
    'threading.Timer',
    'futures.ThreadPoolExecutor',
    'ThreadPoolExecutor',
}
_NEVER_SIMULATED = {
    # The runtime itself.
    'runtime/clock.py',
    'runtime/pool.py',
    # Socket deadlines, and the threads of the servers.
    'rpc/local_client.py',
    'rpc/server.py',
    'rpc/transport.py',
}


def nodes(path):
    return ast.walk(ast.parse(path.read_text()))


def test_only_the_runtime_and_socket_code_use_system_time_and_threads():
    users = {
        path.relative_to(ROOT / 'replication').as_posix()
        for path in AGENT
        for node in nodes(path)
        if isinstance(node, ast.Attribute | ast.Name)
        and ast.unparse(node) in _SYSTEM_CALLS
    }
    assert users == _NEVER_SIMULATED


def test_no_attribute_of_another_object_is_assigned_during_wiring():
    assignments = [
        f'{path.name}: {ast.unparse(target)}'
        for path in (*AGENT, ROOT / 'assembly' / 'agent.py')
        for function in nodes(path)
        if isinstance(function, ast.FunctionDef)
        and function.name in ('__init__', 'assemble', 'start')
        for statement in ast.walk(function)
        if isinstance(statement, ast.Assign)
        for target in statement.targets
        if isinstance(target, ast.Attribute)
        and ast.unparse(target.value) != 'self'
    ]
    assert assignments == []


def test_the_number_of_locks_does_not_grow():
    """See decision 0065 before you add a lock."""
    locks = [
        f'{path.name}:{node.lineno}'
        for path in AGENT
        for node in nodes(path)
        if isinstance(node, ast.Call)
        and ast.unparse(node.func)
        in ('threading.Lock', 'threading.RLock', 'threading.Condition')
    ]
    assert len(locks) <= 20, locks
