---
fixes:
  - |
    An agent that was told to end in the moment in which it had started could
    hang, and systemd had to kill it.
  - |
    ``glance-geo store gc`` failed while the agent collected or compacted
    by itself. It waits for that, up to a minute, and a slow compaction makes
    way for it.
  - |
    On Riak, a record that was written in the moment in which its tombstone was
    forgotten was lost at every site.
  - |
    With ``metadata_backend = sql``, commands that change or list deleted
    images (``trash list``, ``site revert``) did so in tables that nobody
    reads. They say now that Glance's own database has them.
other:
  - |
    The worker ``keeper`` in ``glance-geo status`` and in metrics is called
    ``watcher``; its work is divided among those that hold images.
