# SPDX-License-Identifier: Apache-2.0
"""Commands on Glance's SQL database, where that is a CockroachDB."""

from glance_geo.assembly import metadata, sql
from glance_geo.cmd import output


class DBSync(output.ShowOne):
    """Bring up or upgrade the schema of Glance's database.

    From empty, and from any older release's. May be repeated after it was
    interrupted. Stop glance-api before an upgrade.
    """

    examples = ('db sync',)

    def take_action(self, parsed_args):
        from glance_geo.operations import database

        conf = self.app.configuration()
        with sql.opened(conf) as engine:
            # The agents' tables are made here too: the agents' user may not
            # make any.
            metadata.sql_records_tables(conf)
            present = database.upgrade(engine, self.say)
        return ('revisions',), (list(present),)


class DBVersion(output.ShowOne):
    """Show the revision of the schema, and the one that Glance wants."""

    examples = ('db version',)

    def take_action(self, parsed_args):
        from glance_geo.operations import database

        with sql.opened(self.app.configuration()):
            found = database.revisions()
        return zip(
            ('present', ', '.join(found.present) or 'none'),
            ('wanted', found.contract),
            ('up_to_date', found.current),
            strict=True,
        )


class DBCheck(output.Lister):
    """Check the server, its schema and its settings.

    Ends with 2 when something is to be done.
    """

    examples = ('db check',)

    def take_action(self, parsed_args):
        from glance_geo.operations import database

        with sql.opened(self.app.configuration()) as engine:
            found = database.check(engine)
        if any(finding.advice for finding in found):
            self.exit_code = 2
        return (
            ('What', 'State', 'To do'),
            [(f.what, f.state, f.advice) for f in found],
        )


class _Locality(output.Lister):
    """The arguments that say where the database is to be."""

    def get_parser(self, prog_name):
        parser = super().get_parser(prog_name)
        parser.add_argument(
            '--primary',
            metavar='REGION',
            help='where writes are decided (default: the first)',
        )
        parser.add_argument(
            '--near',
            action='store_true',
            help='a replica to read in every region, for sql_follower_reads',
        )
        return parser


class DBLocalityPlan(_Locality):
    """Show how the database would be placed over the cluster's database.

    ``db locality apply`` carries out what needs no licence. The rest is for
    clusters whose version and licence allow multi-region SQL.
    """

    examples = ('db locality plan --primary paris',)

    def get_parser(self, prog_name):
        parser = super().get_parser(prog_name)
        parser.add_argument(
            '--regions',
            metavar='A,B,…',
            help='plan for these, without asking the cluster',
        )
        return parser

    def take_action(self, parsed_args):
        from glance_geo.operations import database

        given = parsed_args.regions
        names = None if given is None else list(filter(None, given.split(',')))
        with sql.opened(self.app.configuration()) as engine:
            steps = database.plan(
                engine, parsed_args.primary, parsed_args.near, names
            )
        return (
            ('Statement', 'Why', 'Needs a licence'),
            [(step.statement, step.why, step.licensed) for step in steps],
        )


class DBLocalityApply(_Locality):
    """Place the database over the cluster's database.

    By zone configurations and lease preferences, which need no licence. May
    be repeated, also after regions were added.
    """

    examples = ('db locality apply --primary paris',)

    def take_action(self, parsed_args):
        from glance_geo.operations import database

        with sql.opened(self.app.configuration()) as engine:
            steps = database.plan(
                engine, parsed_args.primary, parsed_args.near
            )
            done = database.apply(engine, steps)
        return ('Applied', 'Why'), [
            (step.statement, step.why) for step in done
        ]
