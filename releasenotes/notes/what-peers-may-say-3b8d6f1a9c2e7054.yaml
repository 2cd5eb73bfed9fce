---
security:
  - |
    What another site sends is checked by meaning before it is stored: every
    field has its type, range and size. A member that sent a bad value made the
    lists of namespaces, resource types or tasks fail for all users.
  - |
    What only a site itself may say counts only if that site wrote it: whom it
    lets in, which keys it accepts, what it holds, and files in its own stores.
    A member could name any file as an image's data at another site.
  - |
    A member that claimed writes of another site which there are not kept that
    site's next writes from others. The site is asked itself now.
fixes:
  - |
    ``glance-geo status`` names the sites whose calls were malformed
    (``rejected_requests``).
