"""Tenure's ``atexit`` hook.

It is registered by ``import tenure``, not on first use. Hooks run in reverse order, so every hook
that the application registers after the import still sees its nodes open.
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
