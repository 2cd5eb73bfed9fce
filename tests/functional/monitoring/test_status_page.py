# SPDX-License-Identifier: Apache-2.0
"""P9: the status page in a real browser."""

import json
import shlex

import pytest
from geolab import uploads

from glance_geo.core import errors
from tests.support.servers import browsers
from tests.support.sites import status_sites

pytestmark = pytest.mark.real_servers

expect = pytest.importorskip('playwright.sync_api').expect
site = status_sites.site  # a fixture

MARKUP = '"><img src=x onerror=alert(1)><script>alert(1)</script>'


@pytest.fixture(scope='module')
def browser():
    with browsers.chromium() as chromium:
        yield chromium


def fits(page):
    """Return True if neither the page nor a table scrolls sideways."""
    return page.locator('html, .scroll:has(table)').evaluate_all(
        'boxes => boxes.every(box => box.scrollWidth <= box.clientWidth)'
    )


def test_p9_a_transfer_is_followed_to_its_end(browser, site):
    image = site.image('debian', geo_policy='everywhere')
    site.report_replica(image, 'rennes', 20, state='pulling')
    site.follow()
    with browsers.opened(browser, site.url) as page:
        expect(page.locator('#health')).to_have_text('ready')
        cell = page.locator('.cell[title^=rennes]')
        transfer = page.locator('#transfers li', has_text='rennes')
        expect(cell).to_have_text('pulling 20%')
        page.locator('summary').press('Enter')
        site.report_replica(image, 'rennes', 60, state='pulling')
        expect(transfer).to_contain_text(' left')
        expect(page.locator('.more')).to_contain_text('pulling 60%')
        site.report_replica(image, 'rennes')
        expect(cell).to_have_text('complete')
        expect(transfer).to_have_count(0)
        expect(page.locator('summary')).to_be_focused()
        uploads.delete(site.records, image)
        site.follow()
        expect(page.locator('summary')).to_have_count(0)


def test_p9_a_rate_is_not_shown_before_it_is_measured(browser, site):
    overview = site.event('overview')

    def send_overview(route):
        # The stream ends after one event, and the page then reconnects.
        route.fulfill(
            content_type='text/event-stream',
            body=f'event: overview\ndata: {json.dumps(overview)}\n\n',
        )

    with browsers.opened(browser, site.url) as page:
        page.route(lambda url: '/events' in url, send_overview)
        page.reload()
        rates = page.locator('#figures > div:has(svg) .value')
        expect(rates).to_have_count(2)
        assert rates.all_text_contents() == ['measuring…'] * 2
        overview['at'] += 4
        overview['links'][0]['received_bytes'] += 8 << 20
        expect(rates).to_have_text(['2.0 MiB/s', '0 B/s'])
        page.unroute_all(behavior='ignoreErrors')


def test_hostile_markup_is_escaped_and_fits_a_phone_screen(browser, site):
    image = site.image(MARKUP + 'W' * 190, geo_policy='everywhere')
    site.report_replica(image, 'rennes', 5, state='failed', error=MARKUP)
    site.conflict(image, f'prop:{MARKUP}')
    sync = site.agent.syncs['rennes']
    sync.peer.reachable, sync.peer.error = False, MARKUP + 'W' * 9999
    site.follow()
    with browsers.opened(browser, site.url, 390) as page:
        page.click('summary')
        for part in ('#sites', '#transfers', 'summary', '.more', '#conflicts'):
            expect(page.locator(part)).to_contain_text(MARKUP)
        expect(page.locator('#alarms')).to_contain_text('site rennes is')
        assert not page.locator('main img, main script').count()
        assert fits(page)
        with pytest.raises(Exception, match='TrustedHTML'):
            page.evaluate('document.body.innerHTML = "<b>"')
        name = "a'; rm $(b) '"
        quoted = page.evaluate(
            'async name => (await import("./format.js")).shellQuote(name)',
            name,
        )
        assert shlex.split(quoted) == [name]


def test_search_paging_sorting_and_theme_work_by_keyboard(browser, site):
    for number in range(22):
        site.image(f'Image-{number:02}')
    site.follow()
    with browsers.opened(browser, site.url) as page:
        names, body = page.locator('summary b'), page.locator('body')
        expect(names).to_have_count(20)
        page.locator('#next').press('Enter')
        expect(names).to_have_text(['Image-01', 'Image-00'])
        page.keyboard.type('/image-17')
        expect(names).to_have_text(['Image-17'])
        page.keyboard.press('Tab')
        expect(page.locator('summary')).to_be_focused()
        for first in ('nantes', 'rennes'):
            page.get_by_role('button', name='Site').press('Enter')
            expect(page.locator('#sites td').first).to_have_text(first)
        expect(body).to_have_css('background-color', 'rgb(243, 245, 248)')
        page.locator('#theme').press('Enter')
        page.reload()
        expect(body).to_have_css('background-color', 'rgb(13, 17, 23)')
        expect(names).to_have_text(['Image-17'])


def test_stale_data_is_marked_as_stale(browser, site, monkeypatch):
    def away(kind):
        raise errors.BackendUnavailable('away')

    with browsers.opened(browser, site.url) as page:
        health, error_banner = page.locator('#health'), page.locator('#error')
        expect(health).to_have_text('ready')
        site.serving.stop()
        expect(health).to_have_text('unknown')
        expect(error_banner).to_contain_text('Last updated:')
        with monkeypatch.context() as patched:
            patched.setattr(site.records, 'list', away)
            site.listen()
            expect(error_banner).to_contain_text('backend is not responding')
            expect(health).to_have_text('failing')
        expect(health).to_have_text('ready')
        expect(error_banner).to_be_hidden()


def test_one_failing_site_is_found_among_500(browser, tmp_path, rng, request):
    site = status_sites.one_of_500(tmp_path, rng)
    request.addfinalizer(site.stop)
    image = site.image('debian', geo_policy='everywhere')
    site.report_replica(image, 'edge-007', 5, state='failed', error='no route')
    site.follow()
    with browsers.opened(browser, site.url, scheme='dark') as page:
        expect(page.locator('.dots circle')).to_have_count(499)
        expect(page.locator('#sites td').first).to_contain_text('edge-007')
        expect(page.locator('.strip [data-tone=bad]')).to_have_count(1)
        assert fits(page)
        page.set_viewport_size({'width': 390, 'height': 800})
        assert fits(page)
        page.click('.dots [data-tone=warn]')
        expect(page.locator('.cell')).to_have_text(['failed 5%'])
