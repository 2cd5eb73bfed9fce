# Restarts _geo_service unless it was last started with the configuration that
# _geo_digest identifies. A handler would be lost if the run were interrupted.
- name: Compare the configuration with that of the running {{ _geo_service }}
  ansible.builtin.copy: &digest
    content: "{{ _geo_digest }}"
    dest: "{{ _geo_state_dir }}/{{ _geo_service }}.digest"
    mode: "0600"
  check_mode: true
  diff: false
  register: _geo_stale

- name: Start or restart {{ _geo_service }}
  ansible.builtin.systemd_service:
    name: "{{ _geo_service }}"
    state: "{{ 'restarted' if _geo_stale is changed else 'started' }}"
    enabled: true
    daemon_reload: "{{ _geo_stale is changed }}"
  when: not (ansible_check_mode and _geo_must_migrate)

- name: Record the configuration of {{ _geo_service }}
  ansible.builtin.copy: *digest
  diff: false
  when: _geo_stale is changed
