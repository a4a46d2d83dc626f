"""Checks results against their type hints."""

from __future__ import annotations

import contextlib
import types
import typing


def assert_matches(value, hint, path="result"):
    """Fails unless ``value`` has the type ``hint``. A ``TypedDict`` must declare every key."""
    origin, arguments = typing.get_origin(hint), typing.get_args(hint)
    mismatch = f"{path}: expected {hint}, not {value!r}"
    if typing.is_typeddict(hint):
        hints = typing.get_type_hints(hint)
        assert isinstance(value, dict), mismatch
        assert hint.__required_keys__ <= value.keys() <= hints.keys(), mismatch
        for key, item in value.items():
            assert_matches(item, hints[key], f"{path}.{key}")
    elif origin in (typing.Union, types.UnionType):
        for alternative in arguments:
            with contextlib.suppress(AssertionError):
                assert_matches(value, alternative, path)
                return
        raise AssertionError(mismatch)
    elif origin is typing.Literal:
        assert value in arguments, mismatch
    elif origin is list:
        assert isinstance(value, list), mismatch
        for item in value:
            assert_matches(item, arguments[0], f"{path}[]")
    elif hint is not typing.Any:
        assert isinstance(value, origin or hint), mismatch
