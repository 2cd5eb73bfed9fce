# SPDX-License-Identifier: Apache-2.0
- name: Stop the site's processes
  ansible.builtin.command:
    argv: ["{{ geo_python }}", "{{ geo_prefix }}/source/tools/lab", down, --dir, "{{ geo_folder }}"]
    removes: "{{ geo_folder }}/lab.json"
