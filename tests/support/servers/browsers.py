# SPDX-License-Identifier: Apache-2.0
"""The system's Chromium, headless."""

import contextlib
import os
import shutil

import pytest
from geolab import isolation

_TIMEOUT_MS = 90_000


@contextlib.contextmanager
def chromium():
    """Yield a browser that can reach only the loopback address."""
    playwright = pytest.importorskip('playwright.sync_api')
    program = shutil.which('chromium')
    if program is None:
        pytest.skip('needs Chromium: apt-get install chromium')
    playwright.expect.set_options(timeout=_TIMEOUT_MS)
    with playwright.sync_playwright() as driver:
        browser = driver.chromium.launch(
            executable_path=program,
            # Chromium keeps its crash reports there, even with a new profile.
            env={
                **os.environ,
                'XDG_CONFIG_HOME': os.environ[isolation.SCRATCH_VARIABLE],
            },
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
    """Yield a page; fail on script errors or requests to other servers."""
    page = browser.new_page(
        viewport={'width': width, 'height': 1080},
        color_scheme=scheme,
        reduced_motion='reduce',
    )
    page.set_default_timeout(_TIMEOUT_MS)
    failures, requested, messages = [], [], []
    page.on('pageerror', lambda error: failures.append(error.stack))
    page.on('request', lambda request: requested.append(request.url))
    page.on('console', lambda message: messages.append(message.text))
    try:
        page.goto(url)
        yield page
    finally:
        page.close()
        assert not failures, failures
    assert all(text.startswith(url) for text in requested), requested
    assert not [text for text in messages if 'Content Security Policy' in text]
