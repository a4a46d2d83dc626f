"""Blocking locks, grants and elections. :mod:`tenure` exports the public names."""
