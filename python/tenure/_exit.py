"""Tenure's ``atexit`` hook.

It is registered by ``import tenure``, not on first use. The hook closes all nodes. ``atexit`` runs
hooks in reverse order of registration, so the nodes are still open in every hook that the
application registers after the import.
"""

import atexit

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

hooks: "list[Callable[[], None]]" = []


@atexit.register
def run_hooks() -> None:
    """Calls each hook once."""
    while hooks:
        hooks.pop()()
