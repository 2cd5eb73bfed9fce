# SPDX-License-Identifier: Apache-2.0
"""The commands in the documents, and what they are said to print.

A ``code-block`` of ``bash`` has a caption that says where it is typed: "At
paris and rennes". One of ``text`` after it, with the caption "It prints" or
"Soon it prints", has its standard output, in which ``...`` stands for
anything. ``:class: online`` marks a block that downloads packages.
"""

import dataclasses
import doctest
import re
import textwrap
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
CHAPTERS = ROOT / 'doc' / 'source' / 'operator'
_OPENS = re.compile(r' *\.\. code-block:: (\w+)|(?! *\.\. ).*::')
_MARGIN = re.compile(r' *(?:(?:\d+\.|[*-]) +)*')
_OPTION = re.compile(r'^:(caption|class): (.*)\n', re.M)


@dataclasses.dataclass(frozen=True)
class Block:
    """Literal text of a document.

    :ivar place: file and line
    :ivar section: the title above it
    :ivar language: empty for a block after ``::``
    :ivar prints: the block that has its output
    """

    place: str
    section: str
    language: str
    text: str
    caption: str = ''
    online: bool = False
    prints: 'Block | None' = None

    def fits(self, output: str) -> bool:
        """Return whether the output is as the document has it."""
        return self.prints is None or doctest.OutputChecker().check_output(
            self.prints.text,
            output,
            doctest.ELLIPSIS | doctest.NORMALIZE_WHITESPACE,
        )


def blocks(path: Path) -> Iterator[Block]:
    """Yield the literal blocks of a file of reStructuredText."""
    lines, section = path.read_text().splitlines(), ''
    for number, line in enumerate(lines):
        if re.fullmatch(r'={4,}|-{4,}', line):
            section = lines[number - 1]
        if opens := _OPENS.fullmatch(line):
            text = _indented(lines[number + 1 :], _MARGIN.match(line).end())
            options = dict(_OPTION.findall(text))
            yield Block(
                f'{path.name}:{number + 1}',
                section,
                opens[1] or '',
                _OPTION.sub('', text).strip('\n') + '\n',
                options.get('caption', ''),
                options.get('class') == 'online',
            )


def _indented(lines, margin):
    ends = (n for n, line in enumerate(lines) if line[: margin + 1].strip())
    return textwrap.dedent('\n'.join(lines[: next(ends, None)]))


def steps(chapter: str) -> list[Block]:
    """Return what a chapter of the operator guide has its reader type."""
    found = []
    for block in blocks(CHAPTERS / f'{chapter}.rst'):
        if block.caption.startswith('At '):
            found.append(block)
        elif block.caption in ('It prints', 'Soon it prints'):
            found[-1] = dataclasses.replace(found[-1], prints=block)
        else:
            assert not block.caption, f'{block.place}: unknown caption'
    return found
