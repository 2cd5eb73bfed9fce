- name: Look for the certificate authority
  ansible.builtin.stat:
    path: "{{ glance_geo_ca_dir }}/ca.key"
    get_checksum: false
  delegate_to: "{{ glance_geo_ca_host }}"
  register: _geo_ca

- name: Check that a new certificate authority would be the first
  ansible.builtin.assert:
    that:
      - _geo_core_hosts is subset(ansible_play_batch)
      - ansible_play_batch | map('extract', hostvars, ['_geo_certificate', 'stat', 'exists']) is not any
    fail_msg: >-
      {{ glance_geo_ca_host }} has no certificate authority (CA) in {{ glance_geo_ca_dir }}.
      If the cloud has a CA, restore or mount that directory. For a new cloud,
      include all core sites in the first run.
    quiet: true
  when: not _geo_ca.stat.exists

- name: Create the certificate authority
  ansible.builtin.command:
    cmd: glance-geo ca init --dir {{ glance_geo_ca_dir | quote }}
    creates: "{{ glance_geo_ca_dir }}/ca.key"
  delegate_to: "{{ glance_geo_ca_host }}"
  throttle: 1

- name: Issue the keys of the node
  when: not ansible_check_mode
  vars:
    # With a fixed name, the next run removes the keys that a killed run left.
    _geo_outgoing: "{{ glance_geo_ca_dir }}/outgoing-{{ inventory_hostname | hash('sha256') }}"
  block:
    - name: Create the key and the certificate
      ansible.builtin.command: >-
        glance-geo site init {{ _geo_self.site | quote }} --node {{ _geo_self.node | quote }}
        --role {{ 'core' if _geo_self.is_core else 'edge' }}
        --address {{ _geo_self.address | quote }} --ca-dir {{ glance_geo_ca_dir | quote }}
        --dir {{ _geo_outgoing | quote }} --overwrite --yes -f json
      delegate_to: "{{ glance_geo_ca_host }}"
      throttle: 1
      changed_when: true
      register: _geo_issued

    # site.crt is last, because its presence means that the keys are complete.
    - name: Read the keys
      ansible.builtin.slurp:
        src: "{{ _geo_outgoing }}/{{ item }}"
      loop: "{{ (_geo_issued.stdout | from_json).files | reject('eq', 'site.crt') + ['site.crt'] }}"
      delegate_to: "{{ glance_geo_ca_host }}"
      register: _geo_keys
      no_log: true

    - name: Copy the keys to the node
      ansible.builtin.copy:
        content: "{{ item.content | b64decode }}"
        dest: /etc/glance-geo/{{ item.item }}
        owner: root
        group: glance
        mode: "0640"
      loop: "{{ _geo_keys.results }}"
      loop_control:
        break_when: _geo_key_copy is failed
      register: _geo_key_copy
      no_log: true
      diff: false
  always:
    - name: Delete the private key from the host of the certificate authority
      ansible.builtin.file:
        path: "{{ _geo_outgoing }}"
        state: absent
      delegate_to: "{{ glance_geo_ca_host }}"
