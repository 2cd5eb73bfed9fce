# SPDX-License-Identifier: Apache-2.0
- name: Take the sites down
  hosts: all
  gather_facts: false
  tasks:
    - ansible.builtin.import_role:
        name: glance_geo_site
        tasks_from: down
