- name: Load the definitions of the placement properties
  ansible.builtin.command: >-
    {{ _geo_command }} metadefs load --path /usr/share/glance-geo/metadefs -f json
  register: _geo_metadefs
  changed_when: _geo_metadefs.rc == 0 and (_geo_metadefs.stdout | from_json).created > 0
  when: inventory_hostname == _geo_core_hosts[0] and not ansible_check_mode

- name: Adopt the existing stores
  when: inventory_hostname == _geo_site_hosts[0]
  block:
    - name: Copy the existing images into the geo store
      ansible.builtin.command: >-
        {{ _geo_command }} store adopt --from {{ item | quote }} --all -f json
        {{ '--dry-run' if ansible_check_mode else '' }}
      loop: >-
        {{ _geo_config.stores | dict2items
           | selectattr('value', 'in', glance_geo_copy_store_types) | map(attribute='key') }}
      check_mode: false
      register: _geo_copy
      failed_when: _geo_copy.rc not in [0, 2] or _geo_copy.stdout == ''
      changed_when: >-
        _geo_copy.stdout | default('[]', true) | from_json
        | selectattr('state', 'in', ['copied', 'planned'])
        | rejectattr('id', 'in', glance_geo_ignore_images) | length > 0

    - name: Report the images that were not copied
      ansible.builtin.fail:
        msg:
          - >-
            The site is running, but other sites cannot download these images.
            Fix them, or add their IDs to glance_geo_ignore_images.
          - "{{ _geo_problems }}"
      when: _geo_problems | length > 0
      vars:
        _geo_problems: >-
          {{ _geo_copy.results | map(attribute='stdout') | map('from_json') | flatten
             | selectattr('state', 'in', ['missing', 'damaged', 'failed'])
             | rejectattr('id', 'in', glance_geo_ignore_images) }}
