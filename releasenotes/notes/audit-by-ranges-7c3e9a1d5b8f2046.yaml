---
features:
  - |
    Audits of equal sites cost one small question each, and read no record: agents
    keep sums over ranges of their records, about 11 MB of memory for 100,000. One
    difference among so many is found in three exchanges.
upgrade:
  - |
    An agent reads all records once when it starts, and again once in each
    ``audit_interval``, slowly: that is how it finds what a disk damaged, however
    many sites there are. ``glance-geo audit`` reads them all at once, as before.
