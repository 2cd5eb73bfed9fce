# SPDX-License-Identifier: Apache-2.0
# The mod_wsgi entry point. Glance's own entry point differs between releases.
from glance.common.wsgi_app import init_app

application = init_app()
