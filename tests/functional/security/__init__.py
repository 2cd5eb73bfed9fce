# SPDX-License-Identifier: Apache-2.0
"""Attacks by users, peers and network clients.

During an attack, and not only after the attacker is disconnected, the victim
must keep syncing with honest sites, serving them image data, and serving its
own users. Afterwards its status must name the attacker. The tests assert
events and their order, never durations.
"""
