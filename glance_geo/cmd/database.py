# SPDX-License-Identifier: Apache-2.0
"""Commands that manage Glance's own SQL database."""

from glance_geo.assembly import metadata, sql
from glance_geo.cmd import output


class DBSync(output.ShowOne):
    """Create or upgrade Glance's database schema.

    The command works on an empty database and on the schema of any older
    Glance release. Stop glance-api before an upgrade. If the command is
    interrupted, run it again.
    """

    examples = ('db sync',)

    def take_action(self, parsed_args):
        from glance_geo.operations import database

        conf = self.app.configuration()
        with sql.open_database(conf) as engine:
            # Create the agents' tables too, because the database user of the
            # agents is not allowed to create tables.
            metadata.create_sql_record_tables(conf)
            revisions = database.upgrade(engine, self.report)
        return ('Revisions',), (list(revisions),)


class DBVersion(output.ShowOne):
    """Show the current and the required schema revision.

    The required revision is the one that the installed Glance release needs.
    If the schema is not up to date, run "glance-geo db sync".
    """

    examples = ('db version',)

    def take_action(self, parsed_args):
        from glance_geo.operations import database

        with sql.open_database(self.app.configuration()):
            revisions = database.revisions()
        return zip(
            ('Current', ', '.join(revisions.present) or 'none'),
            ('Required', revisions.contract),
            ('Up To Date', revisions.current),
            strict=True,
        )


class DBCheck(output.Lister):
    """Check the database server, schema and settings.

    The Advice column shows how to fix each problem. Exits with status 2 if any
    check requires action.
    """

    examples = ('db check',)

    def take_action(self, parsed_args):
        from glance_geo.operations import database

        with sql.open_database(self.app.configuration()) as engine:
            findings = database.check(engine)
        if any(finding.advice for finding in findings):
            self.exit_code = 2
        return ('Check', 'State', 'Advice'), [
            (finding.subject, finding.state, finding.advice)
            for finding in findings
        ]


class _LocalityCommand(output.Lister):
    """A command whose arguments place database replicas in regions."""

    empty_message = 'No SQL statements are needed.'

    def add_arguments(self, parser):
        parser.add_argument(
            '--regions',
            metavar='REGION,...',
            type=lambda text: list(filter(None, text.split(','))),
            help='Comma-separated regions of the cluster (default: ask the '
            'cluster, which needs the admin role)',
        )
        parser.add_argument(
            '--primary',
            metavar='REGION',
            help='CockroachDB region that coordinates writes (default: the '
            'first region)',
        )
        parser.add_argument(
            '--near',
            action='store_true',
            help='Place a readable replica in every region, for use with the '
            'option sql_follower_reads',
        )


class DBLocalityPlan(_LocalityCommand):
    """Show how replicas would be distributed across regions.

    The command prints SQL statements and changes nothing. "glance-geo db
    locality apply" runs the statements that need no CockroachDB licence. The
    other statements replace them with multi-region SQL.
    """

    examples = (
        'db locality plan --regions paris,rennes,nantes',
        'db locality plan --primary paris',
    )

    def take_action(self, parsed_args):
        from glance_geo.operations import database

        with sql.open_database(self.app.configuration()) as engine:
            steps = database.plan(
                engine,
                parsed_args.primary,
                parsed_args.near,
                parsed_args.regions,
            )
        return (
            ('Statement', 'Reason', 'Needs Licence'),
            [(step.statement, step.reason, step.licensed) for step in steps],
        )


class DBLocalityApply(_LocalityCommand):
    """Distribute database replicas across CockroachDB regions.

    The command sets zone configurations and lease preferences, which need no
    CockroachDB licence. It is safe to run again, for example after you add
    regions.
    """

    examples = (
        'db locality apply --regions paris,rennes,nantes --primary paris',
    )

    def take_action(self, parsed_args):
        from glance_geo.operations import database

        with sql.open_database(self.app.configuration()) as engine:
            steps = database.plan(
                engine,
                parsed_args.primary,
                parsed_args.near,
                parsed_args.regions,
            )
            applied = database.apply(engine, steps)
        return ('Applied', 'Reason'), [
            (step.statement, step.reason) for step in applied
        ]
