---
features:
  - |
    The Ansible role in ``deploy/ansible`` joins Debian 13 hosts that run Glance
    into one cloud, and migrates their existing images. There is also a DevStack
    plugin, and there are override files for kolla-ansible and OpenStack-Ansible.
  - |
    ``glance-geo store adopt`` has the option ``--metadata-only``, and reads the
    database URL from standard input with ``--database -``.
