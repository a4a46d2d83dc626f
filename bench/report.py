"""Result output for the Python benchmarks. bench/README.md describes the format."""

from __future__ import annotations

import json


def report(
    name: str,
    unit: str,
    ours: float,
    reference: str | None = None,
    ref: float | None = None,
    *,
    ratio: float | None = None,
    n: int = 1,
) -> None:
    """Prints one result, computed from `n` samples. `ratio` defaults to `ours / ref`."""
    if ratio is None and ref:
        ratio = ours / ref
    result = {
        "name": name,
        "unit": unit,
        "ours": round(ours, 3),
        "reference": reference,
        "ref": None if ref is None else round(ref, 3),
        "ratio": None if ratio is None else round(ratio, 4),
        "n": n,
    }
    print(json.dumps(result), flush=True)
