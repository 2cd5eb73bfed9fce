# SPDX-License-Identifier: Apache-2.0
# Existing machines with Debian 12 or later, root SSH access and a private network.
provider: Static
configuration:
  resources:
    machines:
      - {roles: [sites], address: 192.0.2.11, user: root}
      - {roles: [sites], address: 192.0.2.12, user: root}
      - {roles: [sites], address: 192.0.2.13, user: root}
    networks: []
