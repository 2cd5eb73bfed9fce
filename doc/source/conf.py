# SPDX-License-Identifier: Apache-2.0
"""Sphinx configuration of the manual. Build it with ``make docs``."""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1] / 'ext'))

project = 'glance_geo'
author = 'glance_geo developers'
project_copyright = author
extensions = ['oslo_config.sphinxext', 'oslo_policy.sphinxext', 'references']

# Help texts mention options such as --force, which must keep both hyphens.
smartquotes = False
highlight_language = 'none'
toc_object_entries = False

# commands.rst describes the output options once, not for every command.
autoprogram_cliff_ignored = [
    '--column',
    '--fit-width',
    '--format',
    '--help',
    '--max-width',
    '--noindent',
    '--prefix',
    '--print-empty',
    '--quote',
    '--sort-ascending',
    '--sort-column',
    '--sort-descending',
    '--variable',
]

html_theme = 'furo'
html_title = 'glance_geo manual'
html_static_path = ['_static']
html_css_files = ['manual.css']
html_copy_source = False
