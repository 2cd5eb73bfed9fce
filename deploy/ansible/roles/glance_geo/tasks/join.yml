- name: Run the agent
  ansible.builtin.import_tasks: start.yml
  vars:
    _geo_service: glance-geo-agent
    _geo_digest: "{{ _geo_config.agent_digest }}"

# A blocked link must not keep glance-api stopped. The health check reports it.
- name: Receive the metadata of the cloud
  ansible.builtin.import_tasks: synchronized.yml
  ignore_errors: true
  when: _geo_must_migrate and _geo_core_hosts[0] not in _geo_site_hosts and not ansible_check_mode

- name: Migrate the metadata of the existing images
  glance_geo_migrate:
    ignore_images: "{{ glance_geo_ignore_images }}"
  when: _geo_must_migrate and inventory_hostname == _geo_site_hosts[0]
