"""The record of the last `kvorum up`."""

from kvorum.cluster.files.data_directory import LauncherRecord, read_record, write_record
from tests.support.smalldisk import fill_disk, mounted


def test_the_record_is_replaced_on_a_full_disk_without_a_reserve(tmp_path):
    with mounted(tmp_path / "data", 2**20) as data:
        write_record(data, LauncherRecord(1, config="a/longer/record.yaml"))
        fill_disk(data)

        write_record(data, LauncherRecord(2))

        record = read_record(data)
        assert record and record.pid == 2
