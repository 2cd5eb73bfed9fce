# SPDX-License-Identifier: Apache-2.0
"""Time and background work for all parts of the agent.

- ``runtime``: the object through which components use everything below
- ``clock``: reads the time and waits, in real or simulated time
- ``tasks``: runs a function periodically, or when a signal wakes it
- ``workqueue``: processes keys for a controller, and retries failures
- ``backoff``: computes the delay before a retry
- ``cache``: a shared cache whose unused entries expire
- ``pool``: the threads and timers that run tasks
"""
