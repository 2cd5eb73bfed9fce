# SPDX-License-Identifier: Apache-2.0
"""The command ``glance-geo-boot``."""

import argparse
import contextlib
import logging
import os
import re
import signal
import socket
import sys
import time
from collections.abc import Sequence
from typing import Any

from cliff import app, command, commandmanager, lister
from tqdm import tqdm

from glance_geo_boot import eligibility, progress, record, settings
from glance_geo_boot.errors import BootError, GlanceError
from glance_geo_boot.glance import Glance
from glance_geo_boot.lazy_base import LazyBase
from glance_geo_boot.metrics import Metrics
from glance_geo_boot.supervisor import Supervisor
from glance_geo_boot.trigger import Triggers
from glance_geo_boot.watchdog import Watchdog
from glance_geo_boot.watcher import Watcher

LOG = logging.getLogger(__name__)

_POLL_SECONDS = 0.2


class Command(command.Command):
    """A command whose help is its docstring, with the examples unwrapped."""

    def get_parser(self, prog_name: str) -> Any:
        parser = super().get_parser(prog_name)
        parser.formatter_class = argparse.RawDescriptionHelpFormatter
        return parser


class Serve(Command):
    """Run the service, as Nova's user.

    Example:
      sudo -u nova glance-geo-boot serve
    """

    def take_action(self, parsed_args: argparse.Namespace) -> None:
        host = self.app.settings()
        instances = host.lock_dir.parent
        # Nova could not open the locks and directories of another user.
        if instances.exists() and instances.stat().st_uid != os.geteuid():
            raise BootError(f'run the service as the owner of {instances}')
        os.umask(0o022)  # QEMU and node-exporter run as other users.
        for directory in (host.base_dir, host.lock_dir, host.state_dir):
            directory.mkdir(parents=True, exist_ok=True)
        address = os.environ.pop('NOTIFY_SOCKET', None)
        metrics = Metrics(host)
        watcher = Watcher(
            host,
            Glance(host.session),
            Triggers(host.lock_dir),
            Watchdog(),
            Supervisor(host, metrics),
            metrics,
        )
        watcher.restore()
        if address:  # See sd_notify(3).
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
                systemd.sendto(b'READY=1', re.sub('^@', '\0', address))
        while True:
            watcher.step()


class Status(Command, lister.Lister):
    """List the images and servers that still depend on the WAN.

    Stopped servers are included. The command does not contact Glance.

    Examples:
      sudo glance-geo-boot status
      sudo glance-geo-boot status -f json
    """

    def take_action(self, parsed_args: argparse.Namespace) -> Any:
        host = self.app.settings()
        if problem := eligibility.host_problem(host):
            LOG.warning('No image is offered on this host: %s', problem)
        bases = _incomplete(host)
        servers = progress.servers(host, [lazy.base for lazy in bases])
        is_table = parsed_args.formatter == 'table'
        if is_table and not bases:
            print('No server on this host depends on the WAN.', end='')
        rows = []
        for lazy, now in bases.items():
            ids = sorted(servers[lazy.base.name])
            values: tuple[Any, ...] = now.downloaded, now.size, ids, now.error
            if is_table:
                sizes = (f'{n / 2**20:.0f} MiB' for n in values[:2])
                values = *sizes, '\n'.join(ids) or '-', now.error or '-'
            rows.append((lazy.image_id, now.state, *values))
        return 'Image State Downloaded Size Servers Error'.split(), rows


class Finish(Command):
    """Complete the downloads now, so that no server depends on the WAN.

    The service must be running. The exit status is 0 only if every base is
    then an ordinary, verified file.

    Examples:
      sudo glance-geo-boot finish
      sudo glance-geo-boot finish 0b9d4c1e-6f0a-4d57-9a52-3c1f8e7b2a64
    """

    def get_parser(self, prog_name: str) -> Any:
        parser = super().get_parser(prog_name)
        parser.add_argument(
            'images',
            nargs='*',
            metavar='IMAGE',
            help='ID of an image (default: all incomplete images)',
        )
        parser.add_argument(
            '--timeout',
            type=float,
            default=120,
            metavar='SECONDS',
            help='Stop waiting for a download that makes no progress for '
            'this long (default: %(default)s)',
        )
        return parser

    def take_action(self, parsed_args: argparse.Namespace) -> int:
        host = self.app.settings()
        bases = [LazyBase(host, name) for name in parsed_args.images]
        bases = bases or list(_incomplete(host))
        for lazy in bases:
            if (now := progress.of(lazy)) and now.state != 'complete':
                with contextlib.suppress(FileNotFoundError):
                    lazy.urgent.touch()
        status = 0
        for lazy in bases:
            if problem := _wait_for_base(lazy, parsed_args.timeout):
                LOG.error('Image %s is incomplete: %s', lazy.image_id, problem)
                status = 1
            else:
                print(f'Image {lazy.image_id} is complete.')
        if not bases:
            print('No server on this host depends on the WAN.')
        return status


class Record(Command):
    """Boot an image under QEMU, and publish what it reads as its profile.

    The command downloads the image, and needs neither Nova nor the service.
    The guest has no network, and its writes are discarded. The credentials
    must be allowed to change the image. They come from the OS_* variables if
    those are set and --config-file is not given.

    Examples:
      glance-geo-boot record debian-12
      glance-geo-boot record debian-12.8 --from debian-12.7
    """

    def get_parser(self, prog_name: str) -> Any:
        parser = super().get_parser(prog_name)
        parser.add_argument('image', metavar='IMAGE', help='Name or ID')
        parser.add_argument(
            '--from',
            dest='predecessor',
            metavar='PREDECESSOR',
            help="Derive the profile from this image's profile, without a "
            'boot (name or ID)',
        )
        parser.add_argument(
            '--timeout',
            type=float,
            default=600,
            metavar='SECONDS',
            help='Stop a guest that shows no login prompt on its serial '
            'console after this time, and publish what it has read '
            '(default: %(default)s)',
        )
        return parser

    def take_action(self, parsed_args: argparse.Namespace) -> None:
        # Remove the download after SIGTERM, as after Ctrl-C.
        signal.signal(signal.SIGTERM, signal.default_int_handler)
        glance = Glance(settings.user_session(self.app.options.config_file))
        image, name = glance.find(parsed_args.image), parsed_args.predecessor
        predecessor = glance.find(name) if name is not None else None
        result = record.record(glance, image, predecessor, parsed_args.timeout)
        try:
            glance.publish_profile(image['id'], result.encode())
        except GlanceError as error:
            if error.status != 403:
                raise
            raise BootError(
                'these credentials, or this site, may not change the image: '
                f'{error}'
            ) from error
        needed = sum(length for _, length in result.file)
        print(
            f'Published the boot profile of image {image["id"]}: '
            f'{needed / 2**20:.1f} of {image["size"] / 2**20:.1f} MiB.'
        )
        if problem := eligibility.image_problem(image):
            LOG.warning('The image does not boot lazily yet: %s', problem)


def _incomplete(host: settings.Settings) -> dict[LazyBase, progress.Progress]:
    bases = {lazy: progress.of(lazy) for lazy in LazyBase.all(host)}
    return {b: p for b, p in bases.items() if p and p.state != 'complete'}


def _wait_for_base(lazy: LazyBase, timeout: float) -> str | None:
    """Show a download's progress; return why it failed, or None."""
    deadline = time.monotonic() + timeout
    with tqdm(unit='B', unit_scale=True, disable=None, leave=False) as bar:
        while True:
            # Read first, so that a failure is that of the requested attempt.
            has_started = not lazy.urgent.exists()
            now = progress.of(lazy)
            if lazy.is_complete:
                return None
            if now is None:
                return 'this host has no lazy base of this image'
            if now.state == 'failed' and has_started:
                return now.error or 'see the log of the service'
            if now.downloaded > bar.n or now.state == 'converting':
                deadline = time.monotonic() + timeout
            if time.monotonic() > deadline:
                if now.state == 'stopped':
                    return 'its loader is not running; start the service'
                return now.error or f'no progress for {timeout:g} seconds'
            bar.total, bar.n = now.size, now.downloaded
            bar.set_description(f'{lazy.image_id[:8]} {now.state}')
            time.sleep(_POLL_SECONDS)


class App(app.App):
    def __init__(self) -> None:
        commands = commandmanager.CommandManager('glance_geo_boot')
        commands.add_command('serve', Serve)
        commands.add_command('status', Status)
        commands.add_command('finish', Finish)
        commands.add_command('record', Record)
        super().__init__(
            'Start servers before their image has arrived (experimental).',
            '0.11.0.dev0',
            commands,
            deferred_help=True,
        )

    def build_option_parser(self, *arguments, **options):
        parser = super().build_option_parser(*arguments, **options)
        parser.add_argument(
            '--config-file',
            action='append',
            metavar='FILE',
            help='Configuration file; can be given more than once (default: '
            f'{" and ".join(settings.DEFAULT_FILES)})',
        )
        return parser

    def configure_logging(self) -> None:
        settings.log_to_stderr()

    def settings(self) -> settings.Settings:
        return settings.load(
            self.options.config_file or settings.DEFAULT_FILES
        )


def main(argv: Sequence[str] | None = None) -> int:
    return App().run(list(sys.argv[1:] if argv is None else argv))


if __name__ == '__main__':
    sys.exit(main())
