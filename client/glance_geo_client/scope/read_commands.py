# SPDX-License-Identifier: Apache-2.0
"""Runs read-only and site-local commands at every site in their scope."""

from typing import Any

from cliff import lister

from glance_geo_client import errors, terminal
from glance_geo_client.errors import Exit
from glance_geo_client.scope import merge, selection
from glance_geo_client.scope.sites import Site, Sites


def _merge_results(
    command: Any, parsed_args: Any, results: dict[str, Any]
) -> merge.Table:
    if command.cmd_name == 'image list':
        return merge.images(results, parsed_args.sort)
    if isinstance(command, lister.Lister):
        return merge.rows(results)
    return merge.fields(results, parsed_args.formatter in ('value', 'shell'))


def run(command: Any, parsed_args: Any, sites: Sites) -> Exit:
    """Run a read-only command at several sites and print merged results.

    :param command: the cliff command, such as ``image list``
    :param sites: the sites that the user selected with ``--os-scope``
    :returns: the exit status; ``PARTIAL`` if only some required sites
        responded
    """
    if getattr(parsed_args, 'watch', False):
        return _watch(command, parsed_args, sites)

    def work(site: Site) -> Any:
        site.probe()
        return site.run(command, parsed_args)

    results = sites.run_on_selected(work)
    if not results:
        return sites.report_failure()
    table = next(iter(results.values()))
    if table is not None:
        if not selection.is_single(sites.scope):
            table = _merge_results(command, parsed_args, results)
        command.produce_output(parsed_args, *table)
    used = terminal.join_names(list(results))
    if not sites.report():
        terminal.print_message(
            f'Partial result, from {used} only: run the command again later '
            'to include the other sites.'
        )
        return Exit.PARTIAL
    if sites.failed:
        terminal.print_message(f'Used {used} instead.')
    return Exit.DONE


def _watch(command: Any, parsed_args: Any, sites: Sites) -> Exit:
    """Run ``--watch`` at one site, since each knows the progress of all
    sites.
    """
    while alive := list(sites.run_on_selected(Site.probe)):
        try:
            table = sites[alive[0]].run(command, parsed_args)
        except errors.ClientError as error:
            sites.failed[alive[0]] = error
        else:
            command.produce_output(parsed_args, *table)
            sites.report()
            return Exit.DONE
    return sites.report_failure()
