"""Converts keyword arguments to the settings of ``docs/reference/configuration.md``."""

from __future__ import annotations

import difflib
import math
import os
from collections.abc import Callable, Iterable, Mapping
from datetime import timedelta
from typing import Any

from tenure import _core
from tenure._arguments.items import read_items
from tenure._arguments.options import GateOptions, GroupOptions, NodeOptions
from tenure.errors import InvalidArgumentError, UnknownOptionError

NAMES = frozenset(name for name, _, _ in _core.settings())
"""Names of the settings of a node."""
GROUP_NAMES = frozenset(name for name, _, _ in _core.group_settings())
"""Names of the settings of a replica group."""


def milliseconds(argument: str, value: Any) -> int:
    """Converts seconds or a ``timedelta`` to whole milliseconds."""
    if isinstance(value, timedelta):
        value = value.total_seconds()
    if isinstance(value, bool) or not isinstance(value, (int, float)):
        raise TypeError(f"{argument}: expected seconds or a timedelta, not {type(value).__name__}")
    if isinstance(value, float) and not math.isfinite(value):
        raise InvalidArgumentError(f"{argument}: {value!r} is not a valid duration in seconds")
    if value < 0:
        raise InvalidArgumentError(f"{argument}: {value!r} is negative")
    return round(value * 1000)


def unique_fields(pairs: Iterable[tuple[str, Any]]) -> dict[str, Any]:
    """Like ``dict(pairs)``, but raises ``InvalidArgumentError`` if a name occurs twice."""
    fields: dict[str, Any] = {}
    for name, value in pairs:
        if name in fields:
            raise InvalidArgumentError(f"{name}: duplicate field; give it only once")
        fields[name] = value
    return fields


def _text(name: str, value: Any) -> str:
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, int):
        return str(value)
    if isinstance(value, (str, os.PathLike)):
        text = os.fspath(value)
        if isinstance(text, str):
            try:
                text.encode()
            except UnicodeEncodeError:
                raise InvalidArgumentError(
                    f"{name}: cannot encode a lone surrogate as UTF-8"
                ) from None
            return text
    if name in ("connect", "etcd", "peers", "seeds") and isinstance(value, (Mapping, Iterable)):
        return _addresses(name, value)
    raise TypeError(f"{name}: expected str, int or bool, not {type(value).__name__}")


def _addresses(name: str, value: Mapping[Any, Any] | Iterable[Any]) -> str:
    """Formats a list of addresses, or a name-to-address mapping, as a comma-separated string."""
    parts = read_items(name, value)
    if isinstance(value, Mapping):
        parts = [f"{node}={value[node]}" for node in parts]
    for part in parts:
        if not isinstance(part, str):
            raise TypeError(f"{name}: expected addresses, not {type(part).__name__}")
        if "," in part:
            raise InvalidArgumentError(f"{name}: {part!r:.128} contains a comma")
    return ",".join(parts)


def client_settings(
    addresses: str | Iterable[str] | None,
    config: str | os.PathLike[str] | None,
    options: Mapping[str, Any],
) -> dict[str, Any]:
    """Returns the settings for ``connect()``.

    As in the command, the arguments override the environment, which overrides the file.
    """
    if options.get("connect") is not None:
        raise InvalidArgumentError("connect: pass the addresses as the first argument instead")
    if config is None:
        config = os.environ.get("TENURE_CONFIG") or None
    result = {} if config is None else _core.client_settings(os.fspath(config))
    if addresses is None:
        addresses = os.environ.get("TENURE_CONNECT") or result.get("connect")
        if not addresses:
            raise InvalidArgumentError(
                "addresses: none given, and TENURE_CONNECT is not set; expected host:port,..."
            )
    joined = addresses if isinstance(addresses, str) else _addresses("addresses", addresses)
    if not joined:
        raise InvalidArgumentError("addresses: is empty; expected host:port,...")
    return result | settings(options) | {"connect": joined}


def _unknown(argument: str, known: Iterable[str]) -> UnknownOptionError:
    matches = difflib.get_close_matches(argument, known, 1)
    return UnknownOptionError(
        f"unknown setting {argument!r:.128}"
        + (f"; did you mean {matches[0]!r}?" if matches else "")
    )


def settings(options: Mapping[str, Any], prefix: str = "") -> dict[str, str]:
    """Converts keyword arguments to settings, as strings. ``None`` selects the default."""

    def name_of(argument: str) -> str:
        if not prefix and argument.startswith("gate_"):
            return "gate." + argument.removeprefix("gate_")
        return prefix + argument

    return _convert(options, GateOptions if prefix else NodeOptions, NAMES, name_of)


def group_settings(options: Mapping[str, Any]) -> dict[str, str]:
    """Like :func:`settings`, for the settings of a replica group."""
    return _convert(options, GroupOptions, GROUP_NAMES, lambda argument: argument)


def _convert(
    options: Mapping[str, Any], keywords: type, names: frozenset[str], name_of: Callable[[str], str]
) -> dict[str, str]:
    result: dict[str, str] = {}
    for argument, value in options.items():
        name = name_of(argument)
        if name in names:
            text = None if value is None else _text(argument, value)
        elif f"{name}_ms" in names:
            name = f"{name}_ms"
            text = None if value is None else str(milliseconds(argument, value))
        else:
            raise _unknown(argument, keywords.__annotations__)
        if text is None:
            continue
        if name in result:
            raise InvalidArgumentError(f"{argument}: given twice, with and without _ms")
        result[name] = text
    return result


def node_names(argument: str, nodes: str | Iterable[str]) -> list[str]:
    """Converts one node name, or several, to a list."""
    return [nodes] if isinstance(nodes, str) else read_items(argument, nodes)
