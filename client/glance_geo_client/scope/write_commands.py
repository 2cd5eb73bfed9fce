# SPDX-License-Identifier: Apache-2.0
"""Commands that write: once, at one site, from which the change spreads."""

import contextlib
import copy
from typing import Any

from glance_geo_client import errors, terminal
from glance_geo_client.errors import Exit
from glance_geo_client.scope import barrier, selection
from glance_geo_client.scope.sites import Site, Sites

_CREATE = 'image create'
_BRING_DATA = (_CREATE, 'image stage', 'image import')
"""For these it matters where they run: at the scope's first site."""


def _placed(parsed_args: Any, sites: Sites) -> Any:
    """Return the arguments of "image create", with the scope's placement."""
    if parsed_args.volume:
        raise errors.UsageInvalid(
            'with --volume the block storage service chooses the site: use '
            '--os-scope \'\', and then "openstack image placement set"'
        )
    own = parsed_args.properties or {}
    placement = selection.placement(sites.scope, sites.failed)
    for name, value in placement.items():
        if own.get(name, value) != value:
            raise errors.UsageInvalid(
                f'the scope means {name}={value}, and --property says '
                f'{own[name]}: leave the property out, or name one site'
            )
    placed = copy.copy(parsed_args)
    placed.properties = {**own, **placement}
    return placed


def _progress(command: Any, site: str) -> Any:
    if command.cmd_name in _BRING_DATA:
        return contextlib.nullcontext()  # an upload has a bar of its own
    return terminal.elapsed(f'Waiting for {site}')


def _write(command: Any, parsed_args: Any, sites: Sites) -> str | None:
    """Run a command at the first site that accepts it, and show its result.

    :returns: that site; None: there is none
    :raises ClientError: it failed when it had begun to change something
    """
    while alive := list(sites.ask(Site.probe)):
        name, arguments = alive[0], parsed_args
        if command.cmd_name in _BRING_DATA and name != sites.chosen[0]:
            return None
        if command.cmd_name == _CREATE:
            arguments = _placed(parsed_args, sites)
        try:
            with _progress(command, name):
                table = sites[name].run(command, arguments)
        except errors.UsageInvalid:
            raise
        except Exception as error:  # stock commands raise all kinds
            sites.failed[name] = error
            if sites[name].changes.writes:
                sites.report()
                raise errors.ClientError(
                    f'Some of it may have been done at {name}, so no other '
                    f'site was tried: look there before you repeat it.'
                ) from error
            if name in sites.chosen:  # the scope has no alternative to it
                return None
        else:
            if table is not None:
                command.produce_output(parsed_args, *table)
                command.app.stdout.flush()
            return name
    return None


def run(command: Any, parsed_args: Any, sites: Sites) -> Exit:
    """Run a command, and wait until its change is at the scope's sites."""
    writer = _write(command, parsed_args, sites)
    if writer is None:
        return sites.give_up()
    awaited = barrier.Barrier(sites, writer, parsed_args.wait_timeout)
    if parsed_args.wait:
        awaited.wait_for_all(everywhere=command.cmd_name == _CREATE)
    else:
        awaited.wait_for_metadata()
    is_met = sites.report() and not awaited.lost
    for name, state in awaited.pending.items():
        terminal.say(f'{name}: {state}')
    if awaited.pending or not is_met:
        terminal.say(
            f'Accepted at {writer}, but not confirmed at all sites. It goes '
            f'on by itself; do not repeat it.{awaited.advice()}'
        )
        return Exit.PENDING if is_met else Exit.PARTIAL
    if sites.failed:
        terminal.say(f'Used {terminal.named(sites.chosen)} instead.')
    return Exit.DONE
