# SPDX-License-Identifier: Apache-2.0
"""The system's Chromium, without a window."""

import contextlib
import shutil

import pytest

_PATIENCE_MS = 90_000


@contextlib.contextmanager
def chromium():
    """Yield a browser that reaches loopback alone."""
    playwright = pytest.importorskip('playwright.sync_api')
    program = shutil.which('chromium')
    if program is None:
        pytest.skip('needs Chromium: apt-get install chromium')
    playwright.expect.set_options(timeout=_PATIENCE_MS)
    with playwright.sync_playwright() as driver:
        browser = driver.chromium.launch(
            executable_path=program,
            args=[
                '--disable-gpu',
                '--no-proxy-server',
                '--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1',
            ],
        )
        yield browser
        browser.close()


@contextlib.contextmanager
def opened(browser, url, width=1920, scheme='light'):
    """Yield a page; fail if a script does, or if it asks another server."""
    page = browser.new_page(
        viewport={'width': width, 'height': 1080},
        color_scheme=scheme,
        reduced_motion='reduce',
    )
    page.set_default_timeout(_PATIENCE_MS)
    failures, asked, said = [], [], []
    page.on('pageerror', lambda error: failures.append(error.stack))
    page.on('request', lambda request: asked.append(request.url))
    page.on('console', lambda message: said.append(message.text))
    try:
        page.goto(url)
        yield page
    finally:
        page.close()
        assert not failures, failures
    assert all(each.startswith(url) for each in asked), asked
    assert not [each for each in said if 'Content Security Policy' in each]
