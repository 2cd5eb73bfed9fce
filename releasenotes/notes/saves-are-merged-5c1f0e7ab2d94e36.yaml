---
fixes:
  - |
    A change of an image could be undone, without a conflict, when it arrived at
    a site while another request worked on the same image there, above all an
    upload. That included changes of visibility. A request now stores only what
    it has changed. Upgrade all sites: each protects only its own requests.
