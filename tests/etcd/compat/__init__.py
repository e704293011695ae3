"""Runs the test suites of other projects on etcd and on Kvorum."""
