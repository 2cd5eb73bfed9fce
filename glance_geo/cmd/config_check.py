# SPDX-License-Identifier: Apache-2.0
"""The command that validates a node's configuration."""

import textwrap

from glance_geo.cmd import output
from glance_geo.conf import startup
from glance_geo.core import errors


def _wrap(message: str) -> str:
    return textwrap.fill(
        message, 65, break_long_words=False, break_on_hyphens=False
    )


class ConfigCheck(output.Lister):
    """Check this node's configuration and list all problems.

    Run the command before you start or restart glance-api or the agent. It
    checks the options, keys, certificates and data directories. It changes
    nothing and contacts no server. Run it as the user of glance-api to check
    file permissions too. Exits with status 1 if there are errors, and with
    status 0 if there are only warnings.
    """

    examples = (
        'config check',
        '--config-file /etc/glance/glance-api.conf.new config check',
    )
    empty_message = 'The configuration has no problems.'

    def take_action(self, parsed_args):
        from glance_geo.assembly.config_check import (
            Problem,
            Severity,
            find_problems,
        )

        try:
            problems = find_problems(
                self.app.configuration(program=startup.CONFIG_CHECK)
            )
        except errors.ConfigurationInvalid as error:
            problems = [Problem(Severity.ERROR, str(error))]
        if any(problem.severity is Severity.ERROR for problem in problems):
            self.exit_code = 1
        return ('Severity', output.Column('Message', 'message', _wrap)), [
            (problem.severity.value, problem.message) for problem in problems
        ]
