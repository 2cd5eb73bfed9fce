# SPDX-License-Identifier: Apache-2.0
"""A proxy in front of a real Glance, which refuses or falsifies responses."""

import contextlib
import http.server
import threading

import httpx


class Gate(http.server.ThreadingHTTPServer):
    """Forwards GET requests to ``endpoint`` until ``shutdown``.

    :ivar refuses: the kinds of request that get HTTP 503: ``metadata``,
        ``range`` and ``download``
    :ivar refused: the kind of each refused request
    :ivar forged: by image ID, bytes that replace the start of the image
    """

    request_queue_size = 128

    def __init__(self, endpoint):
        super().__init__(('127.0.0.1', 0), _Handler)
        self.url = f'http://127.0.0.1:{self.server_port}'
        self.refuses, self.refused, self.forged = {'download'}, [], {}
        self.endpoint = endpoint
        threading.Thread(target=self.serve_forever, daemon=True).start()


class _Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        gate, wanted = self.server, self.headers['Range']
        kind = 'range' if wanted else 'download'
        if not self.path.endswith('/file'):
            kind = 'metadata'
        if kind in gate.refuses:
            gate.refused.append(kind)
            self.send_error(503)
            return
        response = httpx.get(
            gate.endpoint + self.path,
            headers=dict(self.headers),
            timeout=120,
            trust_env=False,
            verify=False,
        )
        body = response.content
        if kind != 'metadata' and response.is_success:
            start = int(wanted[6:].partition('-')[0]) if wanted else 0
            forged = gate.forged.get(self.path.split('/')[-2], b'')
            forged = forged[start : start + len(body)]
            body = forged + body[len(forged) :]
        with contextlib.suppress(ConnectionError):  # The client was killed.
            self.send_response(response.status_code)
            for name in ('Content-Length', 'Content-Range', 'Content-Type'):
                if name in response.headers:
                    self.send_header(name, response.headers[name])
            self.end_headers()
            self.wfile.write(body)

    def log_message(self, *arguments):
        pass
