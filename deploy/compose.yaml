# Three sites and one Keystone on one machine, for trials. No port is published.
# See doc/source/operator/containers.rst.
name: glance-geo

x-container: &container
  build:
    context: ..
    dockerfile: deploy/container/Containerfile
  init: true
  # Debian reserves this ID for glance. A mode option would have no effect,
  # because runc copies the mode of the directory in the image.
  tmpfs: /run/glance-geo:uid=64062,gid=64062
  restart: on-failure

x-site: &site
  <<: *container
  command: [glance-geo-trial, site]
  stop_grace_period: 45s
  depends_on:
    keystone:
      condition: service_healthy
  healthcheck:
    test: test -S /run/glance-geo/agent.sock && curl -fs http://127.0.0.1:9292/healthcheck
    interval: 5s
    start_period: 5m

services:
  keystone:
    <<: *container
    hostname: keystone
    command: [glance-geo-trial, keystone]
    volumes: ["trial:/srv/trial"]
    healthcheck:
      test: test -e /srv/trial/ready && curl -fs http://127.0.0.1:5000/v3
      interval: 5s
      start_period: 10m
  paris:
    <<: *site
    hostname: paris
    volumes: ["trial:/srv/trial:ro", "paris:/var/lib/glance-geo"]
  rennes:
    <<: *site
    hostname: rennes
    volumes: ["trial:/srv/trial:ro", "rennes:/var/lib/glance-geo"]
  nantes:
    <<: *site
    hostname: nantes
    volumes: ["trial:/srv/trial:ro", "nantes:/var/lib/glance-geo"]

volumes:
  trial:
  paris:
  rennes:
  nantes:
