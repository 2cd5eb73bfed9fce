# SPDX-License-Identifier: Apache-2.0
"""Write the golden files of a release; see ``tests/data/golden``."""

from tests.support.golden.generator import main
from tests.support.harness import leaks

try:
    main()
finally:
    leaks.pytest_sessionfinish()  # stops the database servers
