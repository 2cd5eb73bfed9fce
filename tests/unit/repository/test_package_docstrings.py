# SPDX-License-Identifier: Apache-2.0
"""The docstring of each package lists exactly the modules of the package."""

import ast
import re
from pathlib import Path

import pytest

import glance_geo

ROOT = Path(glance_geo.__file__).parent
PACKAGES = sorted(path.parent for path in ROOT.rglob('__init__.py'))


def modules(package: Path) -> set[str]:
    """Return the names of the modules and subpackages of a package."""
    return {
        path.stem
        for path in package.iterdir()
        if path.suffix == '.py' or (path / '__init__.py').exists()
    } - {'__init__'}


@pytest.mark.parametrize(
    'package', PACKAGES, ids=lambda path: str(path.relative_to(ROOT))
)
def test_package_docstring_names_exactly_its_modules(package):
    text = ast.get_docstring(ast.parse((package / '__init__.py').read_text()))
    named = set(re.findall(r'``([a-z_][a-z0-9_]*)``', text or ''))
    assert named == modules(package)
