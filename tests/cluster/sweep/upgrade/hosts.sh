# Functions for every script of `Hosts`. `~/old` is the folder of the release that founded the cluster.
. "$REPO/tests/cluster/backup/prelude.sh"
set -E +o pipefail

# `old COMMAND...` and `new COMMAND...` choose the isxctl and the isxd of a command or a function.
old() { PATH=~/old:$PATH "$@"; }
new() { "$@"; }
# `restart old|new|stop NODE...`
restart() { local node; for node in "${@:2}"; do NODE_NAME=$node sh restart.sh $1; done; }
pids() { local node; for node; do cat c/$node/pid; done; }
# `reap NODE...` waits until killed nodes have released their files.
reap() { local node; for node; do rm c/$node/pid; flock c/$node/lock true; done; }
crash() { kill -9 $(pids "$@"); reap "$@"; }
ports() { local node; for node; do sed -nE 's/^listen = ".*:([0-9]+)"/\1/p' c/$node/isxd.toml | sed -n 1p; done; }
# `cutting FILE COMMAND...` starts programs that cannot reach the ports in that file.
cutting() {
    [ -e cut.so ] || cc -shared -fPIC -o cut.so "$REPO"/tests/cluster/sweep/upgrade/cut.c -ldl
    CUT=~/$1 LD_PRELOAD=~/cut.so "${@:2}"
}
# `lead NODE SHARD...`
lead() { local shard; for shard in "${@:2}"; do await "isxctl shard lead $shard --on $1 --timeout 60s"; done; }
# `has_level LEVEL COUNT` succeeds if so many nodes have all their replicas at this level.
has_level() { [ "$(isxctl upgrade status -o plain --columns ACTIVE,BEHIND 2> /dev/null | grep -cx "$1"$'\t'0)" = $2 ]; }
finalize() { isxctl upgrade finalize --confirm test --timeout 60s "$@"; }
verify_shards() { local shards shard; shards=$(isxctl shard list -o name); for shard in $shards; do isxctl shard verify $shard --timeout 60s; done; }
# `is TEXT COMMAND...` succeeds if the command prints exactly these words.
is() { local said; said=$("${@:2}") && [ "$(xargs <<< "$said")" = "$1" ] || { echo "${*:2}: \`$said\`, not \`$1\`" >&2; return 1; }; }
