# SPDX-License-Identifier: Apache-2.0
"""Image lists whose cost depends on the page size, not on the number of
images.

- ``filters``: filter predicates and sort orders
- ``planner``: selects the index ranges to read
- ``search``: reads these ranges and builds the page
"""
