"""Converts and documents the keyword arguments of the public classes."""
