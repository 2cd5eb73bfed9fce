# SPDX-License-Identifier: Apache-2.0
"""``tools/study wan`` on real sites."""

import contextlib
import json
import subprocess
import sys
import tarfile

import pytest
from benchlib.backends import GeoRiak
from geolab import processes
from studylib import scratch
from studylib.evaluation import rally, report
from studylib.evaluation.results import Results

from tests.support.harness import tiers
from tests.support.harness.requirements import needs_root
from tests.support.servers import browsers
from tests.support.sites.labs import TOOLS, wait
from tests.support.sites.studies import command, study

pytestmark = pytest.mark.real_servers

FEW = '--sites=2', '--rtts=10', '--losses=0'
# Saved cells of two studies, which together cover every part of a report.
CELLS = TOOLS.parent / 'tests' / 'data' / 'evaluation-cells.tar.gz'


def figures(directory):
    cells = Results(directory).cells().items()
    return {
        (cell.scenario, cell.backend): result['figures']
        for cell, result in cells
    }


@pytest.mark.parametrize(
    'name', tiers.variants(['small', 'middle'], ['small'])
)
def test_a_report_has_all_verdicts_and_fits_every_screen(name, tmp_path):
    with tarfile.open(CELLS) as archive:
        archive.extractall(tmp_path)
    directory = tmp_path / name
    report.write(Results(directory))
    url = (directory / 'report.html').as_uri()
    with browsers.chromium() as browser:
        for width in (390, 1920):
            with browsers.opened(browser, url, width) as page:
                assert page.locator('.verdicts p').count() == 6
                assert page.evaluate('document.body.scrollWidth') <= width
                assert page.evaluate(
                    '[...document.images].every(its => its.naturalWidth)'
                )


@pytest.mark.long
@needs_root
def test_a_killed_study_resumes_and_cleans_up(tmp_path):
    arguments = (
        *('wan', *FEW, '--out', tmp_path, '--backends=sqlite,postgresql'),
        '--scenarios=requests,burst,partition,distribution',
    )
    with subprocess.Popen(command(*arguments)) as killed:
        before = wait(Results(tmp_path).cells, 600)
        killed.kill()
    labs = scratch.directory_of(tmp_path)
    assert processes.running(labs / '0')
    assert not study(*arguments)['failed']
    assert not labs.exists() and not processes.running(labs / '0')
    assert before.items() <= Results(tmp_path).cells().items()
    measured = figures(tmp_path)
    assert len(measured) == 8
    assert all(measured['partition', 'sqlite']['works'].values())
    # Confirm that the baseline's database and image data are behind the link.
    assert not any(measured['partition', 'postgresql']['works'].values())
    ours, stock = (
        measured['distribution', name]['first']
        for name in ('sqlite', 'postgresql')
    )
    assert 0 < ours['origin_bytes'] < stock['size'] < stock['origin_bytes']


@pytest.mark.long
@needs_root
def test_rally_runs_all_of_its_scenarios(tmp_path):
    study(
        'wan',
        *FEW,
        '--out',
        tmp_path,
        '--backends=sqlite',
        '--scenarios=rally',
    )
    measured = figures(tmp_path)['rally', 'sqlite']
    assert (
        set(measured['ms']) == set(rally.SCENARIOS)
        and not measured['failures']
    )


@pytest.mark.long
@needs_root
def test_an_external_servers_address_is_used_but_not_reported(tmp_path):
    with contextlib.ExitStack() as stack:
        riak = GeoRiak('riak', tmp_path)
        stack.callback(riak.stop)
        node = riak.url.split('/')[2].split(',')[0]
        measured = study(
            'wan',
            *FEW,
            '--out',
            tmp_path,
            f'--backends=riak=riak://{node}',
            '--scenarios=burst',
        )
    assert not measured['failed'] and node not in json.dumps(measured)


@pytest.mark.long
@needs_root
def test_enoslib_deploys_sites_on_namespaces(tmp_path):
    variables = {'geo_install': False, 'geo_python': sys.executable}
    testbed = tmp_path / 'testbed.yaml'
    testbed.write_text(
        json.dumps({'provider': 'Namespaces', 'variables': variables})
    )
    study(
        'wan',
        *FEW,
        '--out',
        tmp_path,
        '--testbed',
        testbed,
        '--backends=sqlite',
        '--scenarios=partition,distribution',
    )
    measured = figures(tmp_path)
    assert all(measured['partition', 'sqlite']['works'].values())
    assert measured['distribution', 'sqlite']['first']['origin_bytes']


# Creating a provider immediately queries Grid'5000 for the cluster's site.
_OTHER_TESTBEDS = """
import enoslib as en, experiment, netem, yaml
for name in ('static', 'vagrant'):
    experiment.provider(yaml.safe_load(open(f'testbeds/{name}.yaml')))
g5k = yaml.safe_load(open('testbeds/grid5000.yaml'))
getattr(en, g5k['provider'] + 'Conf').validate(g5k['configuration'])
addresses = {'a': '192.0.2.1', 'b': '192.0.2.2', 'c': '192.0.2.3'}
hosts = {site: en.Host(its) for site, its in addresses.items()}
devices = dict.fromkeys(hosts, 'eth0')
for source in netem.sources(hosts, addresses, devices, (12.5, 0.1, 100), 'a'):
    print(*source.commands(), sep='\\n')
"""


@pytest.mark.long
def test_enoslib_accepts_the_other_testbeds_and_their_links():
    output = subprocess.check_output(
        [rally.programs() / 'python', '-c', _OTHER_TESTBEDS],
        cwd=TOOLS / 'enos',
        text=True,
    )
    assert output.count('netem delay 12500us loss 100%') == 4
    assert output.count('netem delay 12500us loss 0.1%') == 2
