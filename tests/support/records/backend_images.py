# SPDX-License-Identifier: Apache-2.0
"""Image values for tests of any metadata backend."""


def image(number):
    return {
        'id': f'00000000-0000-4000-8000-{number:012d}',
        'status': 'queued',
        'name': f'image {number}',
        'owner': 'one',
    }
