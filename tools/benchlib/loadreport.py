# SPDX-License-Identifier: Apache-2.0
"""Format the results of ``tools/bench load`` as a table."""

_LOADS = {
    'create': 'image metadata only',
    'update': 'one of the created images',
    'delete': 'all created images',
    'show': 'one of 1,000 images',
    'list': '25 images',
    'mixed': '4 shows, 2 lists, a create, an update, a delete; right: '
    'p99 of each',
    'small': 'a create, PUT of 256 KiB, GET, a delete; right: p99 of each',
}


_TIMES = ('p50', 'p95', 'p99', 'max')


def _row(count, name, stats):
    times = [stats[metric] for metric in _TIMES]
    p99_by_kind = [kind_stats['p99'] for kind_stats in stats['kinds'].values()]
    return (
        f'{count:>3} {name:14}{stats["rate"]:9.1f}'
        + ''.join(f'{ms:7.1f}' for ms in times)
        + f'{stats["slowest"]:8.2f}'
        + ''.join(f'{ms:7.0f}' for ms in p99_by_kind if len(p99_by_kind) > 1)
    )


def _head(by_backend):
    kinds = next(iter(by_backend.values()))['kinds']
    return (
        f'{"clients":18}{"req/s":>9}'
        + ''.join(f'{metric:>7}' for metric in _TIMES)
        + f'{"slowest":>8}'
        + ''.join(f'{kind:>7}' for kind in kinds if len(kinds) > 1)
    )


def table(results):
    """Return the results as text.

    The columns are requests per second, latencies in ms, and the slowest
    client's request count relative to the mean.
    """
    lines = []
    for serving, loads in results['results'].items():
        for load, counts in loads.items():
            lines += [
                '',
                serving,
                f'{load}: {_LOADS[load]}',
                _head(next(iter(counts.values()))),
            ]
            for count, by_backend in counts.items():
                for number, (name, stats) in enumerate(by_backend.items()):
                    lines.append(_row('' if number else count, name, stats))
    share = results['clients_share_of_processors']
    lines += ['', f'The clients used at most {share:.0%} of the CPU time.']
    lines += [f'{name}: {value}' for name, value in results['summary'].items()]
    return '\n'.join(lines).lstrip('\n')
