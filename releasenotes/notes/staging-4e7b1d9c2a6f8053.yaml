---
features:
  - |
    ``glance-geo prefetch --image … --sites … --by 06:00`` has images brought to
    sites before somebody asks for them there, within the budgets of their
    links. A site that is down gets them when it is back. ``prefetch list`` says
    how far that is, and what will be late; ``prefetch cancel`` takes it back.
  - |
    A planned copy that is not wanted any more is not brought to its end.
