# SPDX-License-Identifier: Apache-2.0
"""The oslo.config source driver through which stock Glance loads us.

``[DEFAULT] config_source = glance_geo`` makes oslo.config open this driver
while it reads glance-api.conf, in every Glance binary that reads the file and
before any of them asks for the data API. It supplies no option values; from
then on, asking for the data API gives ours.
"""

import contextlib
from typing import Any

from oslo_config import cfg, sources

from glance_geo.conf import installation, startup


class _NoValues(sources.ConfigurationSource):
    def get(
        self, group_name: str | None, option_name: str, opt: cfg.Opt
    ) -> Any:
        return (sources._NoValue, None)


class GlanceGeoSourceDriver(sources.ConfigurationSourceDriver):
    """Puts glance_geo's data API in the place of Glance's SQL one."""

    def __init__(self) -> None:
        # Without this driver Glance would start on its SQL database. What is
        # missing is told when the source is opened.
        with contextlib.suppress(ImportError):
            from glance_geo.assembly import glance

            glance.replace_get_api_if_loaded()

    def list_options_for_discovery(self) -> list[cfg.Opt]:
        from glance_geo.conf import agent_options, options, server_options

        return [
            *options.site_opts,
            *agent_options.agent_opts,
            *server_options.server_opts,
        ]

    def open_source_from_opt_group(
        self, conf: cfg.ConfigOpts, group_name: str
    ) -> sources.ConfigurationSource:
        # oslo.config logs and swallows an Exception from here, and Glance
        # would start on its SQL database: only SystemExit gets through.
        try:
            if startup.is_glance_program(conf):
                installation.check(unused=installation.AGENT_LIBRARIES)
            from glance_geo.assembly import glance
            from glance_geo.conf import options

            if group_name != options.GROUP:
                raise ValueError(
                    f'config_source must name the group [{options.GROUP}], '
                    f'not [{group_name}]'
                )
            glance.configuration_read(conf)
        except Exception as error:
            if conf is not cfg.CONF:
                raise  # Glance does not run with it: logged, and no more
            startup.exit_with_error(conf, error)
        return _NoValues()
