"""Entry point of ``python -m tenure``."""

import sys

from tenure.cli import main

sys.exit(main())
