---
fixes:
  - |
    Lists filter, sort and page as Glance's SQL data API does:
    ``?min_ram=`` and ``?min_disk=`` found nothing, ``changes-since`` with
    ``deleted`` set to false neither; ``?size_min=`` of more than 64 bits and
    ranges of what is no column answered 500; of a repeated filter only the
    last counted.
  - |
    A record that would be larger than 4 MiB, with all that it holds, is
    refused with 413 where it is written. It could be stored before, and not
    be sent to other sites.
  - |
    ``metadata migrate`` after ``metadefs load`` ended with an error for
    definitions that were equal. Records and rows that can't be read end
    ``metadata migrate``, ``export`` and ``import`` with an error that names
    them, after all others were taken.
  - |
    An SQLite ``metadata_backend`` that names a database of something else is
    refused, instead of making tables in it.
