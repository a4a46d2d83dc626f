"""A short run of the reference model on each engine."""

import pytest
from engines import BULK_SIZES, ENGINES, run

from sweep import SEED


@pytest.mark.suite("integration")
@pytest.mark.parametrize("engine", ENGINES)
def test_engine_agrees_with_the_model(engine, tmp_path):
    sizes = {"memory": BULK_SIZES, "etcd": BULK_SIZES[:1]}.get(engine, BULK_SIZES[:3])
    run(engine, SEED, tmp_path, rounds=3, steps=100, bulk_sizes=sizes, slow_rounds=1)
