"""Shard tests. A package, so that they can share servers through package-scoped fixtures."""
