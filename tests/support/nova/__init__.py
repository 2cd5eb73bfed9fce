# SPDX-License-Identifier: Apache-2.0
"""Runs Nova and Cinder from their own virtual environment."""
