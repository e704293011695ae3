#!/bin/sh
# Copies the files in hosts/ to the named hosts, by default to all, and runs install.sh there.
# A host that is down does not keep the others from being updated.
set -eu
cd "$(dirname "$0")"

[ $# -gt 0 ] || set -- %H

failed=
for host; do
    if [ -f "hosts/$host/install.sh" ] &&
        scp -r "hosts/$host" "[$host]:" &&
        ssh "$host" "sudo sh $host/install.sh && rm -r $host"; then
        echo "installed the files of $host"
    else
        failed="$failed $host"
    fi
done
if [ -n "$failed" ]; then
    echo "install-hosts.sh: failed for$failed: check the address and the errors above, and repeat" >&2
    exit 1
fi
