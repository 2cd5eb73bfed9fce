---
other:
  - |
    The manual has references for commands, options, policy rules and metrics,
    a troubleshooting guide, and a list of limitations. Build it with
    ``make docs``.
