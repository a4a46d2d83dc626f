"""Replica host that needs no connection to its primary, so that it can run in any process."""

from __future__ import annotations

from tenure.replica import EMPTY, Position


class IdleHost:
    """A database without writes. Its log ends with the record of the last promotion."""

    def __init__(self, modes=("async",)):
        self.modes = modes
        self.end = EMPTY

    def position(self, group):
        return self.end

    def follow(self, group, primary, epoch):
        if primary is not None:
            self.end = Position(epoch, 0)

    def promote(self, group, epoch):
        self.end = Position(epoch, 0)
