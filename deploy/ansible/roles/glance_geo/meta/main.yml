galaxy_info:
  author: glance_geo developers
  description: Add glance_geo to hosts that run Glance
  license: Apache-2.0
  min_ansible_version: "2.19"
  platforms:
    - name: Debian
      versions: [trixie]
