#!/bin/sh
# Installs and starts a host's nodes, from the files that `kvorum init` wrote next to this script.
# Run it as root. Running it again updates the files. That restarts a running node only if its unit
# is renamed, because the host goes from one node to several or back.
set -eu
cd "$(dirname "$0")"

host=%H

fail() {
    echo "install.sh: $1" >&2
    exit 1
}

cluster_id() {
    sed -n 's/.*"cluster": *"\([0-9a-f]*\)".*/\1/p' "$1"
}

nodes_of() {
    sed -n 's/^ExecStart=.* node run \([^ ]*\).*/\1/p' "$@"
}

# Succeeds if these files run the node, or if `kvorum init --remove` has taken it off this host.
is_ours() {
    nodes_of $(cat units) | grep -qxF "$1" ||
        grep -q "# removed: {name: '\?$1'\?, .* host: '\?$host'\?," config.yaml
}

[ "$(id -u)" = 0 ] || fail "run this script as root"
[ -x /opt/kvorum/bin/kvorum ] ||
    fail "/opt/kvorum/bin/kvorum is missing: install Kvorum first, with Python 3.15 or newer"
[ -s units ] || fail "$PWD/units is missing: copy this host's files again"

# The units of removed nodes, and those that have been renamed.
obsolete=
for file in /etc/systemd/system/kvorum.service /etc/systemd/system/kvorum@?*.service; do
    [ -e "$file" ] || continue
    unit=$(basename "$file")
    node=$(nodes_of "$file")
    is_ours "$node" ||
        fail "this host runs $node, but these files are for $(nodes_of $(cat units) | xargs) on $host.
Check the host, and that the deployment directory is not an outdated copy. Only if $node should no
longer run here, run 'systemctl disable --now $unit', delete $file, and run this again."
    if ! grep -qxF "$unit" units; then
        [ ! -d "$file.d" ] ||
            fail "$unit is obsolete, but has overrides in $file.d.
Move them to the new units ($(xargs <units)), delete that directory, and run this again."
        obsolete="$obsolete $unit"
    fi
done

id kvorum >/dev/null 2>&1 ||
    useradd --system --user-group --home-dir /var/lib/kvorum --shell /usr/sbin/nologin kvorum
(cd / && runuser -u kvorum -- /opt/kvorum/bin/kvorum node run --help >/dev/null) ||
    fail "the user kvorum cannot run /opt/kvorum/bin/kvorum, so do not restart any node yet.
If it was installed with a strict umask, run 'chmod -R a+rX' on its virtual environment.
Otherwise install it again, with Python 3.15 or newer from outside /home and /root.
Then repeat this script."

if [ -e /var/lib/kvorum/cluster.key ] && ! cmp -s cluster.key /var/lib/kvorum/cluster.key; then
    ours=$(cluster_id cluster.key)
    installed=$(cluster_id /var/lib/kvorum/cluster.key)
    [ -n "$ours" ] || fail "$PWD/cluster.key is missing or damaged: copy this host's files again"
    [ -n "$installed" ] ||
        fail "/var/lib/kvorum/cluster.key is damaged: check the host, move only that file away, and run this again"
    [ "$ours" = "$installed" ] ||
        fail "/var/lib/kvorum belongs to another cluster ($installed, not $ours): check the host.
Only if that cluster is obsolete, stop its nodes and move the directory's contents away."
    # This refuses an older key, which may have been stolen.
    /opt/kvorum/bin/kvorum key install cluster.key --config config.yaml --data /var/lib/kvorum
fi

install -d -m 755 /etc/kvorum
install -d -m 700 -o kvorum -g kvorum /var/lib/kvorum /var/backups/kvorum
install -m 644 config.yaml /etc/kvorum/
[ -e /var/lib/kvorum/cluster.key ] || install -m 600 -o kvorum -g kvorum cluster.key /var/lib/kvorum/
[ ! -e etcd.pem ] || install -m 600 -o kvorum -g kvorum etcd.pem /etc/kvorum/
[ ! -e backup.env ] || install -m 600 backup.env /etc/kvorum/
install -m 644 $(cat units) kvorum-backup.service kvorum-backup.timer /etc/systemd/system/

for unit in $obsolete; do
    echo "install.sh: stopping and removing $unit"
    systemctl disable --now "$unit"
    rm "/etc/systemd/system/$unit"
done
systemctl daemon-reload
systemctl enable --now $(cat units) kvorum-backup.timer
