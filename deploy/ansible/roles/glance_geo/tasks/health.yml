- name: Wait for glance-api
  ansible.builtin.uri:
    url: "{{ glance_geo_api_url }}/healthcheck"
    use_proxy: false
  register: _geo_api
  until: _geo_api.status == 200
  retries: "{{ glance_geo_health_attempts }}"
  delay: 5

# Each site checks its own link, so an unreachable edge site fails no other site.
- name: Check the connection to the cloud
  ansible.builtin.import_tasks: synchronized.yml
  when: glance_geo_core_sites != [_geo_self.site]

- name: Wait until the node reports no critical problem
  ansible.builtin.command: "{{ _geo_command }} check"
  changed_when: false
  register: _geo_health
  failed_when: _geo_health.stdout is not match('OK|WARNING')
  until: _geo_health is not failed
  retries: "{{ glance_geo_health_attempts }}"
  delay: 5

- name: Report the health of the node
  ansible.builtin.debug:
    msg: "{{ _geo_health.stdout }}"
