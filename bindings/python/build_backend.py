"""The build backend that pip uses: maturin's, except that it refuses a free-threaded Python.

The extension uses the stable ABI, which such a Python cannot load. maturin would build it anyway,
and a check in build.rs might run only after minutes of compiling.
"""

import os
import sys
import sysconfig

from maturin import *  # noqa: F403

if sysconfig.get_config_var("Py_GIL_DISABLED"):
    sys.exit(
        "cannot install Tenure on a free-threaded Python: it is not supported; "
        "use a build of CPython with the GIL, such as python3.14 instead of python3.14t"
    )

# Otherwise maturin warns, wrongly, that pip will not use it.
os.environ["MATURIN_NO_MISSING_BUILD_BACKEND_WARNING"] = "1"
