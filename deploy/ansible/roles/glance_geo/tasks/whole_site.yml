# A node that kept running on the SQL database would accept images that the
# migration misses.
- name: Check that the whole site and a core site are in this run
  ansible.builtin.assert:
    that:
      - _geo_site_hosts is subset(ansible_play_batch)
      - _geo_site_hosts is subset(ansible_play_hosts)
      - _geo_core_hosts | intersect(ansible_play_hosts) | length > 0
    fail_msg: >-
      To set up this node, the run must include {{ _geo_site_hosts | join(', ') }}
      and a core site. Check --limit, "serial" and the errors of those hosts.
    quiet: true
