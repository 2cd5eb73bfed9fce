---
security:
  - |
    If the metadata backend failed during an upload or import, for example
    because its disk was full, Glance's cleanup could undo changes that other
    requests had made to the image in the meantime. An image that had been made
    private could become public again. The cleanup now writes only its own
    changes.
