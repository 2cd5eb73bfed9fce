# SPDX-License-Identifier: Apache-2.0
- name: Create the directory
  ansible.builtin.file:
    path: "{{ geo_prefix }}/source"
    state: directory
    mode: "0755"

- name: Unpack the source
  ansible.builtin.unarchive:
    src: "{{ geo_files }}/source.tar"
    dest: "{{ geo_prefix }}/source"

- name: Install the servers
  ansible.builtin.apt:
    name: "{{ geo_packages }}"
    cache_valid_time: 86400
    policy_rc_d: 101  # Each site starts its own servers.
  when: geo_install and geo_packages

- name: Install glance_geo, Glance and Keystone
  ansible.builtin.shell: >-
    python3 -m venv {{ geo_prefix | quote }}/venv &&
    {{ geo_python | quote }} -m pip install -q -e '.[redis,riak,cockroachdb]'
    gunicorn keystone PyMySQL 'ipfshttpclient<0.8'
  args:
    chdir: "{{ geo_prefix }}/source"
  when: geo_install
