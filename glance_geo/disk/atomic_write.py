# SPDX-License-Identifier: Apache-2.0
"""Replaces small files atomically, also with concurrent writers."""

import os
import secrets
from pathlib import Path

from glance_geo.disk import ownership


def write_file(path: Path, data: bytes, mode: int = 0o666) -> None:
    """Create or replace a file, so that readers never see partial content.

    Each call uses a temporary file of its own. Threads and processes can
    therefore write the same path at once, and the last one to finish wins.

    :param mode: the file's permissions, before the umask is applied
    :raises OSError: the write failed; the file is unchanged
    """
    temporary = path.with_name(f'.{path.name}.{secrets.token_hex(8)}')
    try:
        with open(
            temporary, 'xb', opener=ownership.opener_with_mode(mode)
        ) as file:
            file.write(data)
            file.flush()
            os.fsync(file.fileno())
        temporary.replace(path)
    except BaseException:
        temporary.unlink(missing_ok=True)
        raise
