# SPDX-License-Identifier: Apache-2.0
"""Every method of an interface documents its contract."""

import ast
from pathlib import Path

import pytest

from glance_geo.core import interfaces

MODULES = sorted(Path(interfaces.__file__).parent.glob('[a-z]*.py'))


def is_plain_value(method: ast.FunctionDef) -> bool:
    """Return whether the method is a property."""
    return any(
        isinstance(decorator, ast.Name) and decorator.id == 'property'
        for decorator in method.decorator_list
    )


@pytest.mark.parametrize('module', MODULES, ids=lambda path: path.stem)
def test_every_interface_method_is_documented(module):
    undocumented = []
    for class_node in ast.parse(module.read_text()).body:
        if not isinstance(class_node, ast.ClassDef):
            continue
        text = ast.get_docstring(class_node) or ''
        if not text:
            undocumented.append(class_node.name)
        for member in class_node.body:
            if not isinstance(member, ast.FunctionDef):
                continue
            documented = ast.get_docstring(member) or (
                is_plain_value(member) and f':ivar {member.name}:' in text
            )
            if not documented:
                undocumented.append(f'{class_node.name}.{member.name}')
    assert undocumented == []
