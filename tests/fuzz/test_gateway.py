"""A short run of the etcd gateway's fuzzer."""

import pytest

from kvorum.gateways.etcd.services.table import SERVICES
from tests.fuzz.gateway.costs import Cost, check_growth
from tests.fuzz.gateway.fuzzer import run_seed


@pytest.mark.exhaustive
@pytest.mark.parametrize("seed", [0, 1], ids=["without authentication", "with authentication"])
def test_no_request_causes_a_traceback_or_costs_more_than_its_size_explains(seed):
    seen = run_seed(seed, extreme_rounds=1, growing_shapes=2)

    methods = sum(len(service.methods) for service in SERVICES.values())
    assert len({path for _, path in seen}) == methods


def test_quadratic_work_is_told_from_linear_work_with_one_jump():
    sizes = 1_000, 3_000, 9_000
    check_growth([Cost(size, size * (500 if size > 5_000 else 50), 0, 0) for size in sizes])
    with pytest.raises(AssertionError, match="calls grew much faster"):
        check_growth([Cost(size, 50 * size + size**2 // 10, 0, 0) for size in sizes])
