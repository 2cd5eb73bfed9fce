---
features:
  - |
    A change is sent to each site about once, where hundreds of sites pass it on:
    hints say what is new.
