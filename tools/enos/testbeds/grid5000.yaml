# SPDX-License-Identifier: Apache-2.0
# Nine nodes of Grid'5000. Run the study from a machine of the same site.
provider: G5k
configuration:
  job_name: glance-geo
  job_type: [deploy]
  env_name: debian12-min
  walltime: "04:00:00"
  resources:
    machines:
      - {roles: [sites], cluster: paradoxe, nodes: 9}
