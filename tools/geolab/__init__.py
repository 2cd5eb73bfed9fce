# SPDX-License-Identifier: Apache-2.0
"""The lab: real sites on one machine, for people and for tests.

``cli`` is the command, ``lab`` what it does, ``layout`` a site's files,
``processes`` starting and ending, ``tokens`` users without Keystone,
``measuring`` what a measurement took. ``links_relay`` and ``links_wan`` are
the links between sites; of the latter, ``forwarder`` is the process that
carries packets, ``shaping`` what it does to them, ``segments`` their format.
``uploads`` makes images without glance-api, ``madeup`` very many of them.
``keystone`` runs a real one, which ``keystone_database`` fills with
``accounts``; ``tempest`` runs that suite in a lab.
``monitoring`` turns status pages and metrics on. ``services`` and
``databases`` are what runs at a site, ``gateways`` its ports that lead
elsewhere, ``clocks`` its wrong time; ``environments`` installs other code.
"""
