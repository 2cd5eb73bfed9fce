# SPDX-License-Identifier: Apache-2.0
"""Administrative operations on a site, as functions with typed results.

The command line, the REST API and the status page call these functions and
format the results. The package itself does not parse arguments or print.

- ``images``: replication status of images
- ``placement``: why a site must, may or may not store an image
- ``pulls``: downloads to this node, and eviction of its replicas
- ``prefetch``, ``prefetch_status``: requesting images at sites in advance, and
  the progress of those requests
- ``seeding``: storing an image file as this node's replica
- ``transfers``: listing, pausing and resuming transfers between sites
- ``trash``: restoring and purging deleted images
- ``live_data``: asking sites whether they still have a deleted image's data
- ``conflicts``: fields that several sites changed concurrently
- ``quarantine``: invalid and unreadable records
- ``barriers``: checking whether a write has reached this site
- ``sites``: listing, admitting, retiring and bootstrapping sites
- ``drain``: copying a site's only replicas elsewhere before a shutdown
- ``site_revert``: recovering from a compromised site
- ``links``: latency and replication backlog between sites
- ``nodes``: listing and removing the nodes of this site
- ``agents``: status, health, synchronization and audit of the local agent
- ``certificates``, ``location_keys``: issuing and rotating keys
- ``stores``: checking, repairing and garbage-collecting the chunk store
- ``certificate_states``: which issued certificates are still in use
- ``store_identity``: detecting a wrong or missing disk
- ``referenced_data``: the image data that metadata expects on a node
- ``adoption``: migrating the images of an existing Glance deployment
- ``ipfs``, ``ipfs_setup``: maintaining and configuring the site's IPFS node
- ``backups``, ``restore``: backing up and restoring a node
- ``backup_coverage``: which images a backup can restore
- ``backup_images``: the images in a backup, and retention of deleted images
- ``image_restore``: restoring single images from a backup
- ``metadata``, ``record_files``: exporting, importing and migrating metadata
- ``metadefs``: loading Glance metadata definitions from files
- ``backend_verification``: testing the database behind the metadata backend
- ``database``: managing Glance's SQL database
"""
