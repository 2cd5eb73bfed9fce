# SPDX-License-Identifier: Apache-2.0
# What mod_wsgi loads. Glance's own file for that differs between releases.
from glance.common.wsgi_app import init_app

application = init_app()
