# SPDX-License-Identifier: Apache-2.0
"""Follows the entries of the troubleshooting page in a simulated cloud.

The commands, the messages and the expected output all come from the page.
"""

import dataclasses
import re
import shlex
import subprocess
from collections.abc import Callable, Mapping, Sequence

from glance_geo.core import errors
from tests.support.cloud.images import RequestFailed
from tests.support.cloud.node import Node
from tests.support.manual import documents

PAGE = documents.CHAPTERS / 'failures.rst'
UNTESTED = '|untested|'
"""The paragraph that marks an entry without a test."""

_PROGRAMS = ('glance-geo ', 'openstack ')
# These commands only inform the operator, and may report the fault.
_DIAGNOSTIC = ('glance-geo check', 'glance-geo config check', 'journalctl')
_WATCH_SECONDS = 30


@dataclasses.dataclass(frozen=True)
class Fault:
    """A provoked fault, and the steps that the page describes only in words.

    :ivar node: where the fault shows
    :ivar probe: the request or command that fails or returns the symptom
    :ivar values: replacements for the page's placeholders, such as ``IMAGE``
    :ivar symptom: text of the entry that the probe must show; by default, any
        of the entry's messages
    :ivar before: the operator's manual work before the entry's commands
    :ivar after: the manual work after them; receives the last output
    :ivar mentioned: the commands to run from the entry's sentences, after
        those of its blocks
    :ivar fix_at: where to run the fix, if not at ``node``
    :ivar verify_at: where to run the verification, if not at ``node``
    """

    node: Node
    probe: Callable[[], object]
    values: Mapping[str, str] = dataclasses.field(default_factory=dict)
    symptom: str | None = None
    before: Callable[[], object] = lambda: None
    after: Callable[[str], object] = lambda output: None
    mentioned: Sequence[str] = ()
    fix_at: Node | None = None
    verify_at: Node | None = None


def attempt(action: Callable[[], object]) -> tuple[bool, str]:
    """Return whether a request succeeds, and its output or error message."""
    try:
        result = action()
    except (RequestFailed, errors.GeoError) as error:
        return False, str(error)
    return True, result if isinstance(result, str) else ''


class Terminal:
    """Runs the page's command lines at the nodes of a cloud."""

    def __init__(self, cloud, values: Mapping[str, str]):
        self._cloud, self._values = cloud, values

    def run(self, node: Node, line: str) -> tuple[bool, str]:
        """Return whether a command succeeds, and all of its output."""
        values = {
            '~/glance-geo-ca': self._cloud.authority,
            '~/': f'{node.directory}/',
            '/root/': f'{node.directory}/',
            '/var/lib/glance-geo': node.data,
            **self._values,
        }
        line = re.sub(
            '|'.join(map(re.escape, values)), lambda m: str(values[m[0]]), line
        )
        match shlex.split(line):
            case 'glance-geo', *words:
                timeout = _WATCH_SECONDS if '--watch' in words else None
                result = node.attempt(*words, format=None, timeout=timeout)
                return result.status == 0, result.text + result.messages
            case 'openstack', *words:
                return attempt(lambda: self._openstack(node, words))
            case 'systemctl', 'stop' | 'start' | 'restart' as verb, *_:
                return attempt(getattr(node, verb))
            case 'journalctl', *_:
                return True, ''
        done = subprocess.run(line, shell=True, capture_output=True, text=True)
        return done.returncode == 0, done.stdout + done.stderr

    def _openstack(self, node, words):
        match words:
            case '--os-region-name', site, *rest:
                (other,) = (each for each in self._cloud if each.site == site)
                return self._openstack(other, rest)
            case 'image', 'save', '--file', _, image:
                return node.images.download(image)
            case 'image', 'delete', image:
                return node.images.delete(image)
            case 'image', 'set', '--property', setting, image:
                name, _, value = setting.partition('=')
                return node.images.update(image, **{name: value})
        raise AssertionError(f'the test cannot run "openstack" with {words}')


class Entry:
    """One entry of the page.

    In the first sentence after "Verify:", a literal is either a command or
    text in its output. After the word "no", the output must lack the text.
    """

    def __init__(self, title: str):
        self.text = ' '.join(documents.sections(PAGE)[title].split())
        blocks = [b for b in documents.blocks(PAGE) if b.section == title]
        self.messages, self.commands = (
            [
                line
                for block in blocks
                if (block.language == 'text') == is_message
                for line in block.text.replace('\\\n', '').splitlines()
                if line
            ]
            for is_message in (True, False)
        )
        self._verify = self.text.split('**Verify:**')[1].split('. ')[0]

    def shows_symptom(self, fault: Fault, output: str) -> bool:
        """Return whether some output contains a documented symptom."""
        assert fault.symptom is None or fault.symptom in self.text
        return any(
            re.search(
                re.escape(message.strip('… ')).replace('…', '.+'),
                ' '.join(output.split()),
            )
            for message in [fault.symptom] * bool(fault.symptom)
            or self.messages
        )

    def fix(self, fault: Fault, terminal: Terminal) -> None:
        """Do the manual work and run the commands of the fix."""
        assert all(f'``{line}``' in self.text for line in fault.mentioned)
        fault.before()
        output = ''
        for line in [*self.commands, *fault.mentioned]:
            succeeded, output = terminal.run(fault.fix_at or fault.node, line)
            assert succeeded or line.startswith(_DIAGNOSTIC), (line, output)
        fault.after(output)

    def remaining_problem(
        self, fault: Fault, terminal: Terminal
    ) -> str | None:
        """Verify the fix; return the output that is not healthy, if any."""
        literals = re.findall('``(.+?)``', self._verify)
        commands = [text for text in literals if text.startswith(_PROGRAMS)]
        expected = [text for text in literals if text not in commands]
        output = ''
        for line in commands:
            succeeded, text = terminal.run(fault.verify_at or fault.node, line)
            output += text
            if not (succeeded or expected and line.startswith(_DIAGNOSTIC)):
                return f'"{line}" failed: {text}'
        is_shown = any(text in output for text in expected)
        if commands and expected and is_shown == (' no ' in self._verify):
            return f'{self._verify}: {output}'
        succeeded, output = attempt(fault.probe)
        if not succeeded or self.shows_symptom(fault, output):
            return f'the symptom remains: {output}'
        return None
