"""Hosts and `host:port` strings."""

import pytest

from kvorum.messages.endpoints import is_loopback, join_endpoint, normalize_host, split_endpoint


@pytest.mark.parametrize(("host", "endpoint"), [("node1", "node1:7101"), ("::1", "[::1]:7101")])
def test_an_endpoint_splits_into_the_parts_that_were_joined(host, endpoint):
    assert join_endpoint(host, 7101) == endpoint
    assert split_endpoint(endpoint) == (host, "7101")


def test_only_ipv6_addresses_are_normalized():
    hosts = ["[0:0::1]", "::ffff:10.0.0.1", "Node1"]
    assert list(map(normalize_host, hosts)) == ["::1", "10.0.0.1", "Node1"]


def test_a_name_other_than_localhost_is_not_loopback():
    hosts = ["127.0.0.2", "::1", "localhost", "10.0.0.1", "localhost.example"]
    assert list(map(is_loopback, hosts)) == [True, True, True, False, False]
