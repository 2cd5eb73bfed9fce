# SPDX-License-Identifier: Apache-2.0
"""Python start-up hook that isolates the processes of labs and tests."""

import os

from geolab import apart, clocks

if os.environ.get(apart.PLACE):
    apart.keep_apart(os.environ[apart.PLACE])
    clocks.follow(os.environ[apart.PLACE])
