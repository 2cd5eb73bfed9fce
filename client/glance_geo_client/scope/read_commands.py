# SPDX-License-Identifier: Apache-2.0
"""Commands that run at each site of their scope."""

from typing import Any

from cliff import lister

from glance_geo_client import errors, terminal
from glance_geo_client.errors import Exit
from glance_geo_client.scope import merge, selection
from glance_geo_client.scope.sites import Site, Sites


def _joined(
    command: Any, parsed_args: Any, answers: dict[str, Any]
) -> merge.Table:
    if command.cmd_name == 'image list':
        return merge.images(answers, parsed_args.sort)
    if isinstance(command, lister.Lister):
        return merge.rows(answers)
    return merge.fields(answers, parsed_args.formatter in ('value', 'shell'))


def run(command: Any, parsed_args: Any, sites: Sites) -> Exit:
    """Run a command at the sites, and show their answers as one."""
    if getattr(parsed_args, 'watch', False):
        return _watch(command, parsed_args, sites)

    def work(site: Site) -> Any:
        site.probe()
        return site.run(command, parsed_args)

    answers = sites.ask(work)
    if not answers:
        return sites.give_up()
    table = next(iter(answers.values()))
    if table is not None:
        if not selection.is_single(sites.scope):
            table = _joined(command, parsed_args, answers)
        command.produce_output(parsed_args, *table)
    used = terminal.named(list(answers))
    if not sites.report():
        terminal.say(
            f'Partial result, from {used} only: repeat the command later for '
            f'the rest.'
        )
        return Exit.PARTIAL
    if sites.failed:
        terminal.say(f'Used {used} instead.')
    return Exit.DONE


def _watch(command: Any, parsed_args: Any, sites: Sites) -> Exit:
    """Watch at one site: each knows how far all others are."""
    while alive := list(sites.ask(Site.probe)):
        try:
            table = sites[alive[0]].run(command, parsed_args)
        except errors.ClientError as error:
            sites.failed[alive[0]] = error
        else:
            command.produce_output(parsed_args, *table)
            sites.report()
            return Exit.DONE
    return sites.give_up()
