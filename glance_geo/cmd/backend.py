# SPDX-License-Identifier: Apache-2.0
"""The command that tests the database behind the metadata backend."""

import secrets

from glance_geo.cmd import cells, output
from glance_geo.conf import options


class BackendVerify(output.Lister):
    """Test whether the database works as a metadata backend.

    The command creates a scratch namespace in the real database, checks
    conformance, concurrent writes and latency there, and removes the
    namespace. It does not read or change the site's metadata, and is safe to
    run while glance-api is running. With an SQL server, the database user must
    be allowed to create a schema. Exits with status 1 if any check fails.
    """

    examples = (
        'backend verify',
        'backend verify --url riak://10.0.1.1,10.0.2.1,10.0.3.1',
        'backend verify --max-latency 50',
    )

    def add_arguments(self, parser):
        parser.add_argument(
            '--url',
            help='Test the database at this URL instead of the configured '
            'metadata_backend',
        )
        parser.add_argument(
            '--max-latency',
            type=float,
            default=1000.0,
            metavar='MILLISECONDS',
            help='Fail if the median time of a request is longer than this '
            '(default: %(default)g)',
        )

    def take_action(self, parsed_args):
        conf = self.app.configuration()

        from glance_geo.assembly.scratch_database import open_scratch
        from glance_geo.operations import backend_verification

        url = parsed_args.url or conf[options.GROUP].metadata_backend
        name = f'verify_{secrets.token_hex(6)}'
        self.report(f'Using the scratch namespace {name}.')
        results = backend_verification.verify(
            open_scratch(conf, url, name), parsed_args.max_latency
        )
        failed = sum(not result.passed for result in results)
        self.exit_code = 1 if failed else 0
        self.notes = [
            f'FAIL: {failed} of {output.format_count(len(results), "check")} '
            'failed.'
            if failed
            else f'PASS: all {len(results)} checks passed.'
        ]
        return (
            'Category',
            'Check',
            'Result',
            output.Column('Detail', 'detail', lambda text: cells.text([text])),
            output.Column('Median', 'median_ms', cells.milliseconds, True),
        ), [
            (
                result.category,
                result.name,
                'pass' if result.passed else 'fail',
                result.detail,
                result.median_ms,
            )
            for result in results
        ]
