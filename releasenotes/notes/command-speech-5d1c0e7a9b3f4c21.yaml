---
features:
  - |
    The ``--help`` of every ``glance-geo`` command, and of ``glance-geo-agent``, ends with
    an example. Errors are printed once, without other libraries' warnings (``-v`` and
    ``--debug`` show those). On a terminal, a command that has no progress bar shows the
    elapsed time after two seconds. Ctrl-C prints one line and exits with 130.
