"""The wheel's ``tenure`` command. It runs the same code as the native program."""

import os
import signal
import sys
from typing import NoReturn

from tenure import _core


def main() -> NoReturn:
    """Runs the command line, and exits with its status."""
    # Restore the signal dispositions that Python changed at start-up, so that the programs that
    # `tenure lock` and `tenure once` run do not inherit the changes.
    signal.signal(signal.SIGXFSZ, signal.SIG_DFL)
    if signal.getsignal(signal.SIGINT) is signal.default_int_handler:
        signal.signal(signal.SIGINT, signal.SIG_DFL)
    # The command may fork without Python's knowledge. Finalizing the interpreter would be unsafe in
    # such a child, so exit with `os._exit`, which skips finalization.
    os._exit(_core.run_command(["tenure", *sys.argv[1:]]))


if __name__ == "__main__":
    main()
