# SPDX-License-Identifier: Apache-2.0
# Three local virtual machines, managed by Vagrant and libvirt.
provider: Vagrant
configuration:
  backend: libvirt
  box: debian/bookworm64
  user: root
  resources:
    machines:
      - {roles: [sites], number: 3, flavour_desc: {core: 2, mem: 2048}}
    networks:
      - {roles: [wan], cidr: 192.168.42.0/24}
