#!/bin/sh
# Installs and starts a Kvorum node, from the files that `kvorum init` wrote next to this script.
# Run it as root. Running it again updates the files, and does not restart a running node.
set -eu
cd "$(dirname "$0")"

fail() {
    echo "install.sh: $1" >&2
    exit 1
}

cluster_id() {
    sed -n 's/.*"cluster": *"\([0-9a-f]*\)".*/\1/p' "$1"
}

[ "$(id -u)" = 0 ] || fail "run this script as root"
[ -x /opt/kvorum/bin/kvorum ] || fail "/opt/kvorum/bin/kvorum is missing: install Kvorum first"
if [ -e /var/lib/kvorum/cluster.key ] && ! cmp -s cluster.key /var/lib/kvorum/cluster.key; then
    ours=$(cluster_id cluster.key)
    installed=$(cluster_id /var/lib/kvorum/cluster.key)
    [ -n "$ours" ] || fail "$PWD/cluster.key is missing or damaged: copy this host's files again"
    [ -n "$installed" ] ||
        fail "/var/lib/kvorum/cluster.key is damaged: delete only that file, and run this again"
    [ "$ours" = "$installed" ] ||
        fail "/var/lib/kvorum belongs to another cluster ($installed, not $ours): check the host.
Only if that cluster is obsolete, stop its node and move the directory's contents away."
    # This refuses an older key, which may have been stolen.
    /opt/kvorum/bin/kvorum key install cluster.key --config config.yaml --data /var/lib/kvorum
fi

id kvorum >/dev/null 2>&1 ||
    useradd --system --user-group --home-dir /var/lib/kvorum --shell /usr/sbin/nologin kvorum
install -d -m 755 /etc/kvorum
install -d -m 700 -o kvorum -g kvorum /var/lib/kvorum /var/backups/kvorum
install -m 644 config.yaml /etc/kvorum/
[ -e /var/lib/kvorum/cluster.key ] || install -m 600 -o kvorum -g kvorum cluster.key /var/lib/kvorum/
[ ! -e etcd.pem ] || install -m 600 -o kvorum -g kvorum etcd.pem /etc/kvorum/
install -m 644 kvorum.service kvorum-backup.service kvorum-backup.timer /etc/systemd/system/

systemctl daemon-reload
systemctl enable --now kvorum.service kvorum-backup.timer
