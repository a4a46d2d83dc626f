"""The wheel's ``tenure`` command. It runs the same code as the native program."""

import os
import signal
import sys
from typing import NoReturn

from tenure import _core


def main() -> NoReturn:
    """Runs the command line, and exits with its status."""
    # Undo what Python did at start-up, so that the programs of `lock` and `once` do not inherit it.
    signal.signal(signal.SIGXFSZ, signal.SIG_DFL)
    if signal.getsignal(signal.SIGINT) is signal.default_int_handler:
        signal.signal(signal.SIGINT, signal.SIG_DFL)
    # The command may fork without Python's knowledge, so the interpreter must not be finalized.
    os._exit(_core.run_command(["tenure", *sys.argv[1:]]))


if __name__ == "__main__":
    main()
