"""Exceptions: each status has one class, all derive from one base, and they can be pickled."""

from __future__ import annotations

import copy
import errno
import pickle

import pytest

import tenure
from tenure import errors

CLASSES = list(errors.BY_CODE.values())


@pytest.mark.parametrize("cls", CLASSES, ids=lambda c: c.__name__)
def test_each_class_is_a_picklable_error_with_its_own_code(cls):
    assert issubclass(cls, tenure.Error)
    assert errors.BY_CODE[cls.code] is cls
    assert cls.__name__ in errors.__all__
    error = cls("what was wrong", os_errno=errno.ENOSPC, token=7, reason="why")
    for other in (error, pickle.loads(pickle.dumps(error)), copy.copy(error), copy.deepcopy(error)):
        assert type(other) is cls
        assert (str(other), other.os_errno, other.token, other.reason) == (
            "what was wrong",
            errno.ENOSPC,
            7,
            "why",
        )
    assert str(cls()) == cls.status


def test_codes_and_statuses_are_unique():
    assert len({c.code for c in CLASSES}) == len({c.status for c in CLASSES}) == len(CLASSES)


@pytest.mark.parametrize(
    ("cls", "builtin"),
    [
        (tenure.LockTimeout, tenure.OperationTimeout),
        (tenure.OperationTimeout, TimeoutError),
        (tenure.UnavailableError, ConnectionError),
        (tenure.NotHolderError, RuntimeError),
        (tenure.NotHolderError, errors.LeaseError),
        (tenure.UncertainError, errors.GateError),
        (tenure.InvalidArgumentError, ValueError),
        (tenure.errors.UnknownOptionError, ValueError),
        (tenure.errors.IoError, OSError),
    ],
)
def test_errors_derive_from_the_expected_base_classes(cls, builtin):
    with pytest.raises(builtin):
        raise cls("x")


def test_io_error_carries_its_errno():
    error = tenure.errors.IoError("writing f: no space", os_errno=errno.ENOSPC)
    assert (error.errno, str(error)) == (errno.ENOSPC, "writing f: no space")


def test_flags():
    assert (
        tenure.LockTimeout.retriable,
        tenure.UncertainError.maybe_applied,
        tenure.ClosedError.fatal,
    ) == (
        True,
        True,
        True,
    )
    assert not tenure.NotHolderError.retriable


def test_unknown_status_maps_to_the_base_error():
    error = errors.from_status(77, "from a newer library", 0, 0, "")
    assert type(error) is tenure.Error
    assert str(error) == "from a newer library"
