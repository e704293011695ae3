"""A shared cluster, and subprocesses that use it."""

from pathlib import Path

import pytest

from tests.client.conftest import private_clerk, private_cluster  # noqa: F401
from tests.recipes.fixtures import _tasks, clerk, cluster, pytest_generate_tests, run  # noqa: F401


@pytest.fixture
def programs_path() -> Path:
    return Path(__file__).with_name("programs.py")
