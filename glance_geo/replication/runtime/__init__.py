# SPDX-License-Identifier: Apache-2.0
"""Threads that run the agent's background tasks.

- ``worker``: runs one recurring task in its own thread
- ``worker_pool``: shares threads between many workers that run rarely
- ``work_queue``: processes keyed items, and retries failures with backoff
"""
