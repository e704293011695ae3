"""The cluster that a test's backups are of."""

import pytest

from tests.backup.files import Cluster


@pytest.fixture
def cluster():
    return Cluster()
