"""Passes log records to :mod:`logging` on a dedicated thread, so slow handlers block no caller."""

from __future__ import annotations

import contextlib
import logging
import traceback

from tenure import _core

logger = logging.getLogger("tenure")


def log(level: int, message: str, *arguments: object, error: BaseException | None = None) -> None:
    """Queues a log message, with the traceback of ``error`` if given.

    Never blocks, so it is safe in finalizers and on the thread that delivers events.
    """
    if not logger.isEnabledFor(level):
        return
    text = message % arguments
    if error is not None:
        text += "\n" + "".join(traceback.format_exception(error)).rstrip()
    _core.log_push(level, logger.name, text)


def run() -> None:
    """Passes records to :mod:`logging` until the process exits."""
    while (records := _core.log_take(3600.0)) is not None:
        for level, name, text in records:
            # A handler may raise or call sys.exit(), and there is nowhere to report that.
            with contextlib.suppress(BaseException):
                logging.getLogger(name).log(level, "%s", text)
