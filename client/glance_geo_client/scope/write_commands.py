# SPDX-License-Identifier: Apache-2.0
"""Runs a write command once, at one site, and waits for its replication."""

import contextlib
import copy
from typing import Any

from glance_geo_client import errors, terminal
from glance_geo_client.errors import Exit
from glance_geo_client.scope import barrier, selection
from glance_geo_client.scope.sites import Site, Sites

_CREATE = 'image create'
_UPLOAD_COMMANDS = (_CREATE, 'image stage', 'image import')
"""Commands that upload data, and must run at the first site of the scope."""


def _with_placement(parsed_args: Any, sites: Sites) -> Any:
    """Add the scope's placement properties to the "image create" arguments."""
    if parsed_args.volume:
        raise errors.UsageInvalid(
            'with --volume the block storage service chooses the site: use '
            '--os-scope \'\', and then "openstack image placement set"'
        )
    properties = parsed_args.properties or {}
    placement = selection.placement(sites.scope, sites.failed)
    for name, value in placement.items():
        if properties.get(name, value) != value:
            raise errors.UsageInvalid(
                f'the scope means {name}={value}, but --property sets it to '
                f'{properties[name]}: omit the property, or name only one site'
            )
    placed = copy.copy(parsed_args)
    placed.properties = {**properties, **placement}
    return placed


def _progress(command: Any, site: str) -> Any:
    if command.cmd_name in _UPLOAD_COMMANDS:
        return contextlib.nullcontext()  # an upload has its own progress bar
    return terminal.elapsed(f'Waiting for {site}')


def _write(command: Any, parsed_args: Any, sites: Sites) -> str | None:
    """Run a command at the first site that accepts it, and print its result.

    :returns: the name of that site, or None if no site accepted the command
    :raises ClientError: the command failed after it may have changed something
    """
    while alive := list(sites.run_on_selected(Site.probe)):
        name, arguments = alive[0], parsed_args
        if command.cmd_name in _UPLOAD_COMMANDS and name != sites.chosen[0]:
            return None
        if command.cmd_name == _CREATE:
            arguments = _with_placement(parsed_args, sites)
        try:
            with _progress(command, name):
                table = sites[name].run(command, arguments)
        except errors.UsageInvalid:
            raise
        except Exception as error:  # standard commands raise any type
            sites.failed[name] = error
            if sites[name].changes.writes:
                sites.report()
                raise errors.ClientError(
                    f'The command may have been partly applied at {name}, so '
                    f'no other site was tried: check the result at {name} '
                    'before you run the command again.'
                ) from error
            if name in sites.chosen:  # the scope has no alternative site
                return None
        else:
            if table is not None:
                command.produce_output(parsed_args, *table)
                command.app.stdout.flush()
            return name
    return None


def run(command: Any, parsed_args: Any, sites: Sites) -> Exit:
    """Run a write at one site and wait until the other selected sites have it.

    :returns: the exit status; ``PENDING`` after a timeout, ``PARTIAL`` if a
        required site failed
    """
    writer = _write(command, parsed_args, sites)
    if writer is None:
        return sites.report_failure()
    awaited = barrier.Barrier(sites, writer, parsed_args.wait_timeout)
    if parsed_args.wait:
        awaited.wait_for_all(everywhere=command.cmd_name == _CREATE)
    else:
        awaited.wait_for_metadata()
    is_met = sites.report() and not awaited.has_failed_target
    for name, state in awaited.pending.items():
        terminal.print_message(f'{name}: {state}')
    if awaited.pending or not is_met:
        terminal.print_message(
            f'Accepted at {writer}, but not confirmed at all sites. '
            'Replication continues automatically; do not repeat the '
            f'command.{awaited.advice()}'
        )
        return Exit.PENDING if is_met else Exit.PARTIAL
    if sites.failed:
        terminal.print_message(
            f'Used {terminal.join_names(sites.chosen)} instead.'
        )
    return Exit.DONE
