# SPDX-License-Identifier: Apache-2.0
# A testbed's "variables" take the place of these.
geo_prefix: /opt/glance-geo-study
# false: geo_python has everything already.
geo_install: true
geo_python: "{{ geo_prefix }}/venv/bin/python"
geo_packages: [python3-venv, redis-server, postgresql, mariadb-server, socat]
geo_folder: "{{ geo_prefix }}/{{ geo_site }}"
geo_shares_files: false
geo_interpreter: python3
