# Functions for the scripts of `programs.rs`. OLD is the folder of the previous release, and ISXCTL is `old` or `new`.
set -Eo pipefail
trap 'echo "failed: $BASH_COMMAND" >&2' ERR
PATH=~/bin:$PATH

old() { PATH=$OLD:$PATH "$@"; }
exits() { local code=0; "${@:2}" || code=$?; [ $code = $1 ] || { echo "exit $code, not $1"; return 1; }; }
has() { grep -F "$1" > /dev/null; }
is() { isxctl node list -o plain --columns NODE,MEMBERSHIP | has "$1"$'\t'"$2"; }
# The next command may take its map from any node.
pending() { for at in $(grep -oE '127.0.0.1:[0-9]+' contexts.toml); do ISX_ENDPOINT=$at is $1 pending || return; done; }
join() { grep -om1 "isx-join:[^'\" ]*" line | isxd join --name $1 --listen $SPARE --no-http --dir $1; }
# A release cannot upgrade the nodes of a later one.
upgrades() { if [ $ISXCTL = old ]; then exits 14 "$@"; else "$@"; fi; }
up() { isxctl dev up "$@" || [ $? = 7 ]; await serving; }
# Later commands go to a second cluster.
standby() { export ISX_DEV_DIR=~/standby/dev ISX_CONFIG=~/standby.toml; }

upgrade() {
    old up; old isxctl dev down
    up; isxctl upgrade finalize --confirm dev --timeout 60s
    cp "$OLD"/source/examples/schemas/* .
    # `isxctl dev` starts the isxd that is in its own folder.
    if [ $ISXCTL = old ]; then mkdir bin; cp "$OLD"/isxctl bin; ln -s "$(command -v isxd)" bin; fi
}

run_examples() {
    # The quick tests compile a copy of each example against this build. Comments and texts may differ.
    code() { sed 's|//.*||; s|"[^"]*"||g' "$1" | cksum; }
    for name in $(ls "$OLD"/examples); do
        [ "$(code "$REPO"/tests/compat/examples/25c77517/$name.rs)" = "$(code "$OLD"/source/examples/$name.rs)" ]
    done
    "$OLD"/examples/quickstart | has 'campaign/c-1001 is at version 1'
    for service in campaign profile; do "$OLD"/examples/typed schema $service > $service.toml; done
    isxctl schema apply -f campaign.toml -f profile.toml --allow-breaking --yes; "$OLD"/examples/typed
    isxctl service create account --schema "$OLD"/source/examples/worker.toml
    "$OLD"/examples/worker | has 'ada cannot send 100: insufficient funds'
}
