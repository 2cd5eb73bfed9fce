# SPDX-License-Identifier: Apache-2.0
"""Images and their stores, at three real sites that the modules share."""
