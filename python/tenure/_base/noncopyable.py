"""Base class of objects that cannot be copied."""

from __future__ import annotations

from typing import NoReturn


def public_name(kind: type) -> str:
    """Returns the name under which users import a class of this package."""
    package = kind.__module__.partition("._")[0]
    return f"{package}.{kind.__qualname__}"


class NonCopyable:
    """Cannot be copied or pickled: a copy would release or close what the original still uses."""

    __slots__ = ()

    def __reduce_ex__(self, _protocol: object) -> NoReturn:
        raise TypeError(
            f"cannot copy or pickle a {public_name(type(self))}: pass the object by reference, "
            "or open a separate node in the other process"
        )
