# SPDX-License-Identifier: Apache-2.0
# Network namespaces of this machine, deployed as a testbed's machines are.
provider: Namespaces
variables:
  geo_packages: []  # Leave this machine's own packages alone.
