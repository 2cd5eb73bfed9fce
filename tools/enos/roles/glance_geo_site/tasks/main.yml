# SPDX-License-Identifier: Apache-2.0
- ansible.builtin.import_tasks: down.yml

- name: Remove the data and the logs of the previous deployment
  ansible.builtin.file:
    path: "{{ geo_directory }}"
    state: absent

- name: Copy the certificate authority of this deployment
  ansible.builtin.copy:
    src: "{{ geo_files }}/ca"
    dest: "{{ geo_directory }}/"
    mode: "0600"
    directory_mode: "0755"

- name: Write the site's settings
  ansible.builtin.copy:
    content: "{{ geo_up | combine({'names': [geo_site]}) | to_json }}"
    dest: "{{ geo_directory }}/up.json"
    mode: "0600"

- name: Start the site, and wait until it responds
  ansible.builtin.command:
    argv: ["{{ geo_python }}", -m, geolab.host, "{{ geo_directory }}"]
    chdir: "{{ geo_prefix }}/source/tools"
