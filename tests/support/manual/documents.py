# SPDX-License-Identifier: Apache-2.0
"""Extract commands and their expected output from the documentation.

A ``bash`` code block has a caption that names the sites where it runs: "At
paris and rennes". A following ``text`` block with the caption "Output" or
"Output after a short wait" holds its standard output, in which ``...`` matches
anything.
``:class: online`` marks a block that downloads packages.
"""

import dataclasses
import doctest
import re
import textwrap
from collections.abc import Iterator
from pathlib import Path

from tests import ROOT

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
        """Return whether the output matches the documented output."""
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


def sections(path: Path) -> dict[str, str]:
    """Return the text of each section that has no subsections, by title."""
    _, *parts = re.split(
        r'^(\w.*)\n([=-])\2{3,}$', path.read_text(), flags=re.M
    )
    titles, levels, texts = parts[::3], [*parts[1::3], '='], parts[2::3]
    return {
        title: text
        for n, (title, text) in enumerate(zip(titles, texts, strict=True))
        if n and levels[n : n + 2] != ['=', '-']  # 0 is the page's title.
    }


def steps(chapter: str) -> list[Block]:
    """Return the command blocks of a chapter of the operator guide."""
    commands = []
    for block in blocks(CHAPTERS / f'{chapter}.rst'):
        if block.language == 'ini':
            continue  # Its caption says where the file belongs.
        if block.language == 'bash' and block.caption.startswith('At '):
            commands.append(block)
        elif block.caption in ('Output', 'Output after a short wait'):
            commands[-1] = dataclasses.replace(commands[-1], prints=block)
        else:
            assert not block.caption, f'{block.place}: unknown caption'
    return commands
