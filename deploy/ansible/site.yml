# Adds glance_geo to the Glance hosts in the inventory group glance_geo.
# See doc/source/operator/ansible.rst.
- name: Add glance_geo to Glance
  hosts: glance_geo
  become: true
  gather_facts: false
  roles:
    - glance_geo
