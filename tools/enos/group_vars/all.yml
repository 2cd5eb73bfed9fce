# SPDX-License-Identifier: Apache-2.0
# A testbed's "variables" override these defaults.
geo_prefix: /opt/glance-geo-study
# Set to false if geo_python already has all required packages.
geo_install: true
geo_python: "{{ geo_prefix }}/venv/bin/python"
geo_packages: [python3-venv, redis-server, postgresql, mariadb-server, socat]
geo_directory: "{{ geo_prefix }}/{{ geo_site }}"
geo_shares_files: false
geo_interpreter: python3
