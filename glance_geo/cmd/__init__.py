# SPDX-License-Identifier: Apache-2.0
"""The programs glance-geo and glance-geo-agent.

A command parses its arguments, calls a function of the operations package, and
formats the result.

- Programs: ``entry`` (the console scripts), ``main`` (glance-geo), ``agent``
  (glance-geo-agent) and ``configuration`` (reading glance-api.conf)
- Arguments and output: ``arguments``, ``overview`` (the list of commands),
  ``output`` (base classes), ``cells`` (value formatting), ``console``
  (errors), ``confirmation``, ``progress_bars``, ``screen``,
  ``status_summary`` and ``status_details``
- Monitoring commands: ``agent_status``, ``check``, ``config_check`` and
  ``links``
- Image commands: ``images``, ``prefetch``, ``eviction``, ``transfers``,
  ``conflicts`` and ``trash``
- Site commands: ``sites``, ``drain``, ``revert`` and ``nodes``
- Certificate and key commands: ``ca``, ``keys`` and ``location_keys``
- Storage commands: ``store``, ``adoption``, ``backup`` and ``ipfs``
- Metadata commands: ``metadata``, ``metadefs``, ``quarantine``, ``backend``
  and ``database``
"""
