- name: Wait for the site to elect a leader
  ansible.builtin.command: "{{ _geo_command }} node list -f value -c node -c state"
  changed_when: false
  register: _geo_election
  until: "' leader' in _geo_election.stdout"
  retries: "{{ glance_geo_health_attempts }}"
  delay: 5
  when: _geo_site_hosts | length > 1

- name: Wait for a core site and a first synchronization
  ansible.builtin.command: "{{ _geo_command }} site list -f json"
  changed_when: false
  register: _geo_sites
  until:
    - _geo_sites.rc == 0
    - >-
      _geo_sites.stdout | from_json
      | selectattr('role', 'eq', 'core') | selectattr('state', 'eq', 'alive') | length > 0
    # Only the leader of a site synchronizes regularly.
    - >-
      ('/' ~ _geo_self.node ~ ' running') in _geo_election.stdout | default('')
      or _geo_sites.stdout | from_json | rejectattr('synced_seconds_ago', 'none') | length > 0
  retries: "{{ glance_geo_health_attempts }}"
  delay: 5
