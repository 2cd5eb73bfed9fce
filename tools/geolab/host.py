# SPDX-License-Identifier: Apache-2.0
"""The program that starts one site of a lab on a machine of its own.

Its argument is a folder with the lab's ``ca`` and ``up.json``, which has the
arguments of ``Lab.up``. ``tools/enos`` puts both there.
"""

import json
import sys

from geolab.lab import Lab


def main(folder):
    lab = Lab(folder)
    lab.up(**json.loads((lab.folder / 'up.json').read_text()))


if __name__ == '__main__':
    main(*sys.argv[1:])
