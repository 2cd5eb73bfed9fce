# SPDX-License-Identifier: Apache-2.0
"""Transfer image chunks between nodes.

This package adds threads, network requests and storage to the scheduling
algorithms of the core package. A provider is a node, or IPFS, from which
chunks can be downloaded.

Downloading:

- ``fetcher``: downloads missing chunks into the chunk store
- ``image_fetcher``: downloads complete images in the background
- ``transfer``: the state of one image's download
- ``waiters``: callers that wait for chunks
- ``streams``: runs the requests to providers in threads
- ``first_request``: fetches the manifest and the first chunk in one round trip
- ``read_ahead``: selects chunks to download before a reader needs them
- ``delta_bases``: finds similar local images for delta compression
- ``writer``: stores received chunks in batches
- ``pass_through``: serves reads whose chunks cannot be stored locally
- ``failure_causes``: explains why no provider delivered some chunks
- ``manifest_index``: looks up chunks by position or by byte offset

Sending:

- ``manifest_members``: checks that requested chunks belong to an image
- ``seeding_logs``: records which chunks were sent to which node

Limits and statistics:

- ``traffic``: all bandwidth limits and pauses of a node
- ``rate_limiter``: enforces the limits in one direction
- ``limited_provider``: applies the limits to a provider
- ``pauses``: transfers that an operator has paused
- ``measured_provider``: counts the bytes received from a provider
- ``stats``: download statistics and log messages for each image
- ``read_stats``: hit counts and waiting times of reads
"""
