"""A failover that needs only this package: ``python -m tenure.demo``.

Its server, :mod:`tenure.demo.store`, is an example to copy. Neither is a stable API.
"""
