# SPDX-License-Identifier: Apache-2.0
"""glance-api under gunicorn. See doc/source/operator/servers.rst.

gunicorn exits with status 3 if a worker cannot load Glance.
"""

# Glance 30 lacks glance.wsgi.api, so call that module's factory directly.
wsgi_app = 'glance.common.wsgi_app:init_app()'
bind = '0.0.0.0:9292'
workers = 2
# A worker without threads is killed when an upload outlasts ``timeout``.
worker_class = 'gthread'
# Keep this at twice the max_stalled_downloads of glance-api.conf, or above.
threads = 8
# Seconds before a worker that hangs or is still loading Glance is restarted.
timeout = 120
graceful_timeout = 30
accesslog = '-'
