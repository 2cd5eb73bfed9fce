# SPDX-License-Identifier: Apache-2.0
"""Writes a study's report: HTML in one file, Markdown, and JSON."""

import base64
import dataclasses
import json
import textwrap
from pathlib import Path

import jinja2
from geolab.measuring import BUSY

from studylib.evaluation import findings, plots
from studylib.evaluation.matrix import BACKENDS
from studylib.evaluation.results import Results

_TEMPLATES = jinja2.Environment(
    loader=jinja2.FileSystemLoader(Path(__file__).parent / 'templates'),
    autoescape=jinja2.select_autoescape(),
    undefined=jinja2.StrictUndefined,
    trim_blocks=True,
    lstrip_blocks=True,
    keep_trailing_newline=True,
)


def _setting(conditions: dict) -> str:
    where = (
        f'Sites are machines of the testbed {conditions["testbed"]}.'
        if conditions['testbed']
        else 'Sites are network namespaces on one machine. Each runs a real '
        'glance-api with one worker. All traffic between sites, '
        'including LAN traffic, passes through a process that emulates '
        'delay and packet loss.'
    )
    return (
        f'{where} Each pair of sites has a link of {conditions["rate"]:g} '
        'Mbit/s (unlimited on a LAN). The TCP congestion control is '
        f'{conditions["cc"]}. Every backend syncs each write to disk. Agents '
        'run with their default timers. Cells ran in a random order.'
    )


def _describe_failure(result: dict) -> str | None:
    if 'error' in result:
        return result['error']
    failures = result['figures'].get('failures')
    return (
        f'{len(failures)} failed, first: {failures[0]}' if failures else None
    )


def write(results: Results) -> dict:
    """Write the three report files and the plots; return the JSON document."""
    about, cells, directory = (
        results.description(),
        results.cells(),
        results.directory,
    )
    conclusions = findings.of(cells)
    document = {
        **about,
        'setting': _setting(about['conditions']),
        'cells': len(cells),
        'invalid': {
            str(cell): item['cpu']
            for cell, item in cells.items()
            if item.get('cpu', 0) > BUSY
        },
        'failed': {
            str(cell): text
            for cell, item in cells.items()
            if (text := _describe_failure(item))
        },
    }
    drawn = {}
    for number, finding in enumerate(conclusions, 1):
        for table in filter(lambda item: item.plot, finding.tables):
            picture = plots.svg(table).encode()
            (directory / f'plot{number}.svg').write_bytes(picture)
            drawn[number] = base64.b64encode(picture).decode()
    for name in ('report.html', 'report.md'):
        text = _TEMPLATES.get_template(name).render(
            document, findings=conclusions, plots=drawn, backends=BACKENDS
        )
        (directory / name).write_text(text, encoding='utf-8')
    document['findings'] = [
        dataclasses.asdict(finding_entry) for finding_entry in conclusions
    ]
    (directory / 'report.json').write_text(json.dumps(document) + '\n')
    return document


def verdicts(document: dict) -> str:
    """Return the verdicts of a report, formatted for a terminal."""
    lines = []
    for finding in document['findings']:
        verdict = textwrap.fill(finding['verdict'], 76)
        lines += [finding['question'], textwrap.indent(verdict, '  '), '']
    invalid, failed = len(document['invalid']), len(document['failed'])
    lines.append(
        f'{document["cells"]} cells: {invalid} invalid, {failed} with failures'
    )
    return '\n'.join(lines)
