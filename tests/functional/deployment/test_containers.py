# SPDX-License-Identifier: Apache-2.0
"""The container file and the compose file, run under Docker where available,
and emulated with systemd-nspawn.
"""

import functools
import os
import shlex
import subprocess
import time

import pytest
import yaml

from tests import ROOT
from tests.releases import suites
from tests.support.manual import documents
from tests.support.sites import machines
from tests.support.sites.labs import wait

pytestmark = pytest.mark.real_servers

DEPLOY = ROOT / 'deploy'
EXEC = 'docker compose exec '


def documented_commands():
    """Return the service and the command of each ``exec`` in the guide."""
    commands = [
        line.removeprefix(EXEC).split(maxsplit=1)
        for block in documents.blocks(documents.CHAPTERS / 'containers.rst')
        for line in block.text.splitlines()
        if line.startswith(EXEC)
    ]
    assert commands
    return commands


def instructions():
    text = (DEPLOY / 'container' / 'Containerfile').read_text()
    return [
        line.split(maxsplit=1)
        for line in text.replace('\\\n', '').splitlines()
        if not line.startswith('#')
    ]


def run_instructions(subset, machine):
    try:
        for kind, rest in subset:
            if kind == 'COPY':
                machines.copy_source(machine.path(rest.removeprefix('. ')))
            elif kind == 'RUN':
                machine.check_output(rest, online=True)
            elif kind == 'ARG':
                machine.check_output(f'export {rest}')
            else:
                assert kind in ('FROM', 'USER', 'EXPOSE', 'CMD')
    finally:
        machine.stop()


def build(network, directory):
    """Return the image's layers; the steps before COPY are cached."""
    steps, layers = instructions(), [machines.debian()]
    copy = [kind for kind, _ in steps].index('COPY')

    def add(subset, number, to):
        idle = ['--as-pid2', 'sleep', 'infinity']
        run_instructions(
            subset,
            machines.Machine(network, number, 'build', layers, to, idle),
        )

    early = steps[:copy]
    recipe = f'{layers[0].name} {early}'
    layers.insert(0, machines.cached(recipe, lambda to: add(early, 100, to)))
    add([e for e in early if e[0] == 'ARG'] + steps[copy:], 101, directory)
    return [directory / 'disk', *layers]


def arguments(service, image, directory):
    """Yield the systemd-nspawn arguments that run a service as Docker
    would.
    """
    for volume in service['volumes']:
        name, inside, *read_only = volume.split(':')
        outside = directory / f'volume-{name}'
        if not outside.exists():
            subprocess.check_call(['cp', '-a', f'{image[0]}{inside}', outside])
        yield f'--bind{"-ro" * len(read_only)}={outside}:{inside}'
    yield f'--tmpfs={service["tmpfs"]}'
    yield f'--bind-ro={directory}/hosts:/etc/hosts'
    yield f'--user={dict(instructions())["USER"]}'
    yield from ('--as-pid2', *service['command'])


def retry_until_success(container, command):
    user, deadline = dict(instructions())['USER'], time.monotonic() + 900
    script = f'cd /; runuser -u {user} -- sh -c {shlex.quote(command)}'
    while (done := container.run(script)).returncode:
        output = done.stderr + container.log.read_text()[-4000:]
        assert container.process.poll() is None, output
        assert time.monotonic() < deadline, output
        time.sleep(3)


@pytest.mark.long
@pytest.mark.root
def test_the_compose_files_sites_share_an_image(tmp_path):
    machines.skip_if_unavailable()
    compose = yaml.safe_load((DEPLOY / 'compose.yaml').read_text())
    numbers = {name: n for n, name in enumerate(compose['services'], 1)}
    (tmp_path / 'hosts').write_text(
        ''.join(f'192.0.2.{n} {name}\n' for name, n in numbers.items())
    )
    with machines.Network() as network:
        image, running = build(network, tmp_path / 'image'), {}
        for name, service in compose['services'].items():
            running[name] = machines.Machine(
                network,
                numbers[name],
                service['hostname'],
                image,
                tmp_path / name,
                [*arguments(service, image, tmp_path)],
            )
            retry_until_success(running[name], service['healthcheck']['test'])
        for name, command in documented_commands():
            retry_until_success(running[name], command)
        running['nantes'].check_output(
            f'cd /; python3 -c {shlex.quote(suites.LOAD_DRIVERS)}'
        )
        running['nantes'].run('kill -9 $(pgrep -f "bin/glance-geo-agen[t]")')
        assert running['nantes'].process.wait(300) == 1


def succeeds(line):
    """Run a command beside the compose file, under a project name that does
    not collide with that of a reader of the guide.
    """
    environment = {**os.environ, 'COMPOSE_PROJECT_NAME': 'glance-geo-test'}
    done = subprocess.run(
        line, shell=True, cwd=DEPLOY, env=environment, stdin=subprocess.DEVNULL
    )
    return not done.returncode


def has_restarted(service, times):
    return succeeds(
        f'test {times} = $(docker inspect --format {{{{.RestartCount}}}} '
        f'$(docker compose ps --quiet {service}))'
    )


@pytest.mark.long
def test_docker_runs_the_compose_file():
    if not succeeds('docker compose ls'):
        pytest.skip('needs a Docker engine, and docker compose')
    try:
        assert succeeds('docker compose up --build --wait')
        for name, command in documented_commands():
            wait(functools.partial(succeeds, f'{EXEC} {name} {command}'), 120)
        assert all(has_restarted(name, 0) for name, _ in documented_commands())
        succeeds(f'{EXEC} rennes pkill -9 -f bin/glance-geo-agent')
        wait(lambda: has_restarted('rennes', 1), 120)
        assert succeeds('docker compose up --wait')
        for name, command in documented_commands()[1:]:
            wait(functools.partial(succeeds, f'{EXEC} {name} {command}'), 120)
    finally:
        succeeds('docker compose logs --tail 30')
        assert succeeds('docker compose down --volumes')
