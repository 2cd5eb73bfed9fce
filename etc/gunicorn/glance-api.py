# SPDX-License-Identifier: Apache-2.0
"""glance-api under gunicorn. doc/source/operator/servers.rst explains it.

gunicorn ends with exit code 3 if a worker can't load Glance.
"""

# Glance 30 has no glance.wsgi.api yet; this is what that module calls.
wsgi_app = 'glance.common.wsgi_app:init_app()'
bind = '0.0.0.0:9292'
workers = 2
# A worker without threads is killed when an upload outlasts ``timeout``.
worker_class = 'gthread'
threads = 8
# Seconds that a worker may take to load Glance, or hang as a whole.
timeout = 120
graceful_timeout = 30
accesslog = '-'
