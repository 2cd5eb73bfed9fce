# SPDX-License-Identifier: Apache-2.0
"""The links of a lab whose sites run on dedicated machines."""


class HostLinks:
    """A no-op implementation: the testbed provides and shapes the links."""

    kind = 'hosts'

    def __init__(self, directory, state):
        pass

    def netns(self, site):
        return None

    def start(self):
        pass

    def route_to(self, site):
        pass

    def cut_links(self):
        return []

    def remove(self):
        pass
