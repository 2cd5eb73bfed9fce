# SPDX-License-Identifier: Apache-2.0
"""Fresh machines that run Debian's Glance and Keystone, without glance_geo.

The machines cannot reach a package archive. Their image has the downloads
that a deployment needs in apt's cache and in a directory for pip.
"""

import email
from concurrent import futures

from tests import ROOT
from tests.support.manual import documents, reader
from tests.support.sites import machines

DATABASE_PASSWORD = 'secret-of-mariadb'
REDIS_PASSWORD = 'secret-of-redis'
AS_ALICE = '. ~/login/as alice demo\n'

_DOWNLOADS = """
apt-get update
DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends \
    ansible-core mariadb-server redis-server
systemctl disable --now mariadb redis-server
apt-get satisfy -y --download-only --no-install-recommends '{depends}'
echo 'Acquire::Retries "0";' > /etc/apt/apt.conf.d/offline
cat > /tmp/bundled.txt <<'EOF'
{bundled}
EOF
pip download --no-deps --no-build-isolation -d /srv/pip -r /tmp/bundled.txt
printf '[global]\nno-index = true\nfind-links = /srv/pip\n' > /etc/pip.conf
"""
# Debian's own file is kept. It configures a single store, without a name.
_GLANCE = """
set_option() {{
    sed -i -e "/^$2 = /d" -e "/^\\[$1\\]/a $2 = $3" /etc/glance/glance-api.conf
}}
set_option DEFAULT workers 1
set_option database connection {database}
set_option paste_deploy flavor keystone
set_option keystone_authtoken region_name {site}
set_option keystone_authtoken auth_url http://{site}:5000
set_option keystone_authtoken interface public
{more}
for command in db_sync db_load_metadefs; do
    runuser -u glance -- glance-manage $command
done
systemctl enable --now glance-api
curl -fs --retry 100 --retry-delay 2 --retry-connrefused localhost:9292
"""
_NAMED_STORE = """
install -d -o glance -g glance /srv/images
set_option DEFAULT enabled_backends disk:file
set_option glance_store default_backend disk
cat >> /etc/glance/glance-api.conf <<EOF
[disk]
filesystem_store_datadir = /srv/images
[os_glance_staging_store]
filesystem_store_datadir = /var/lib/glance/own-staging
[os_glance_tasks_store]
filesystem_store_datadir = /var/lib/glance/own-tasks
EOF
"""
_DATABASES = f"""
sed -i '/^bind-address/d' /etc/mysql/mariadb.conf.d/50-server.cnf
cat >> /etc/redis/redis.conf <<EOF
bind 0.0.0.0
requirepass {REDIS_PASSWORD}
appendonly yes
appendfsync always
EOF
systemctl start mariadb redis-server
mariadb -e "CREATE DATABASE glance CHARACTER SET utf8;
    GRANT ALL ON glance.* TO glance IDENTIFIED BY '{DATABASE_PASSWORD}'"
"""
# The tests poll with this script, and "openstack" takes seconds to start.
_DOWNLOAD = """
find /run/token -mmin -30 -size +0 | grep -q . ||
    openstack token issue -f value -c id > /run/token
get() {{ curl -fsS -H "X-Auth-Token: $(cat /run/token)" "localhost:9292$1"; }}
get "$(get '/v2/images?name={name}' | grep -o '/v2/images/[^"]*/file')" |
    cmp - <(seq -f '{name} %g' 50000)
"""
_SQLITE = 'sqlite:////var/lib/glance/glance.db'
_MARIADB = f'mysql+pymysql://glance:{DATABASE_PASSWORD}@192.0.2.4/glance'


def _downloads() -> documents.Block:
    debian = ROOT / 'deploy' / 'debian'
    control = (debian / 'glance-geo.control').read_text()
    depends = email.message_from_string(control)['Depends'].replace('\n', '')
    bundled = ''.join(p.read_text() for p in sorted(debian.glob('bundled*')))
    script = _DOWNLOADS.format(depends=depends, bundled=bundled)
    return documents.Block(__name__, '', 'bash', script, online=True)


def _tutorial(number: int) -> list[documents.Block]:
    steps = documents.steps('three-sites')
    return [step for step in steps if step.section.startswith(f'{number}.')]


def _switch_on(operator: reader.Reader, names) -> None:
    for name in names:
        operator.start_machine(name)
    operator.follow([*_tutorial(2), _tutorial(3)[0]], everywhere=names)


def _start_site(machine: machines.Machine, database: str = _SQLITE) -> None:
    site = machine.name
    more = _NAMED_STORE if site == 'rennes' else ''
    machine.check_output('systemctl enable --now keystone')
    machine.check_output(
        _GLANCE.format(site=site, database=database, more=more)
    )
    upload(machine, f'old-{site}')


def upload(machine: machines.Machine, name: str, options: str = '') -> None:
    """Create an image as alice. It contains its name, repeated."""
    machine.check_output(
        f'{AS_ALICE}seq -f "{name} %g" 50000 > upload.raw\n'
        f'openstack image create --file upload.raw {options} {name}'
    )


def serves(machine: machines.Machine, name: str) -> bool:
    """Return whether a site returns the data that ``upload`` stored."""
    return not machine.run(AS_ALICE + _DOWNLOAD.format(name=name)).returncode


def start_three_sites(operator: reader.Reader) -> None:
    """Start paris, rennes and nantes, each with an image ``old-SITE``.

    They have the same users, and unrelated Glance databases. Only rennes uses
    ``enabled_backends``.
    """
    operator.install_debians(_tutorial(1)[0])
    operator.install_debians(_downloads())
    operator.template().stop()
    _switch_on(operator, reader.FIRST)
    operator.follow(_tutorial(4))
    with futures.ThreadPoolExecutor() as pool:
        list(pool.map(_start_site, operator.sites.values()))


def start_fourth_site(operator: reader.Reader) -> None:
    """Start lyon and lyon-b, which share MariaDB, and an unused Redis."""
    _switch_on(operator, ['lyon', 'lyon-b'])
    operator.follow(documents.steps('sites')[:1])
    operator.sites['paris'].check_output(
        'rsync -aR /etc/glance/glance.conf.d 192.0.2.5:/'
    )
    operator.sites['lyon'].check_output(_DATABASES)
    _start_site(operator.sites['lyon'], _MARIADB)
    # glance-api would start this Keystone, which has no keys.
    operator.sites['lyon-b'].check_output('systemctl mask keystone')
    operator.sites['lyon-b'].check_output(
        _GLANCE.format(site='lyon', database=_MARIADB, more='')
    )
