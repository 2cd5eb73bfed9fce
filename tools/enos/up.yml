# SPDX-License-Identifier: Apache-2.0
- name: Install glance_geo and Glance
  hosts: all
  gather_facts: false
  roles:
    - role: glance_geo_install
      when: not geo_shares_files

- name: Start the core site, which hosts any central database
  hosts: core
  gather_facts: false
  roles: [glance_geo_site]

- name: Start the other sites
  hosts: edges
  gather_facts: false
  roles: [glance_geo_site]
