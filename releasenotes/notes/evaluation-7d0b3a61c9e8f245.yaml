---
features:
  - |
    ``make evaluation`` and ``tools/study wan`` measure engines beside a stock
    Glance under delay and loss, and write one report. ``tools/study partitions``
    checks what clients were told under faults; ``tools/study compare`` tells
    whether a commit made requests slower.
fixes:
  - |
    A busy node could measure a far site as being a millisecond away.
