# SPDX-License-Identifier: Apache-2.0
"""Start one site of a lab on a dedicated machine.

The argument is a directory that contains the lab's ``ca`` and the file
``up.json`` with the arguments of ``Lab.up``. ``tools/enos`` provides both.
"""

import json
import sys

from geolab.lab import Lab


def main(directory):
    lab = Lab(directory)
    lab.timers = ''
    lab.up(**json.loads((lab.directory / 'up.json').read_text()))


if __name__ == '__main__':
    main(*sys.argv[1:])
