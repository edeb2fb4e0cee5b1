# Functions for the scripts in this folder.
set -E
trap 'echo "failed: $BASH_COMMAND" >&2' ERR

# Shows what the wait was for when its time is up.
await() {
    local deadline=$((SECONDS + ${WAIT:-120}))
    until eval "$1"; do
        ((SECONDS < deadline)) || { echo "never true: $1"; tail -n 30 why.txt *.log || true; isxctl health; exit 1; } >&2
        sleep 0.1
    done
}
prepare() { settle; write; isxctl profile put p-1 --data '{}' --timeout 60s; }
write() { isxctl campaign put c-1 --data '{"name":"spring"}' --timeout 60s; }
healthy() { await 'isxctl health --exit-code > /dev/null 2>&1'; says spring isxctl campaign get c-1 --timeout 60s; write; }
# `setting NODE SECTION.KEY` prints a value, and `configure NODE SECTION KEY VALUE` sets one.
setting() { isxd print-config --config "dev/$1/isxd.toml" | sed -n "/^\[${2%.*}\]/,/^\[/ s/^${2#*.} *= \"\([^\"]*\)\".*/\1/p"; }
configure() { sed -i "/^\[$2\]/,/^\[/ { /^$3 *=/d }; /^\[$2\]/a $3 = \"$4\"" "dev/$1/isxd.toml"; }
start() { isxctl dev start "$1" || [ $? = 7 ]; }
restart() { isxctl dev kill "$1"; start "$1"; }
is_member() { [ "$(isxctl node list -o plain --columns MEMBERSHIP --filter "NODE=$1" 2> /dev/null)" = "$2" ]; }
