# SPDX-License-Identifier: Apache-2.0
- name: Stop the site's processes
  ansible.builtin.command:
    argv: ["{{ geo_python }}", "{{ geo_prefix }}/source/tools/lab", down, --dir, "{{ geo_directory }}"]
    removes: "{{ geo_directory }}/lab.json"
