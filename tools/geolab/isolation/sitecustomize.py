# SPDX-License-Identifier: Apache-2.0
"""Python start-up hook that isolates the processes of labs and tests."""

import os

from geolab import clocks, isolation

if os.environ.get(isolation.CONFIG_DIR_VARIABLE):
    isolation.redirect_directories(os.environ[isolation.CONFIG_DIR_VARIABLE])
    clocks.follow(os.environ[isolation.CONFIG_DIR_VARIABLE])
