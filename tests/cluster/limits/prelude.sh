# Functions for the scripts that test limits.
set -E
trap 'echo "failed: ${BASH_COMMAND:0:200}" >&2' ERR

# `text COUNT [CHARACTER]`
text() { head -c "$1" /dev/zero | tr '\0' "${2:-x}"; }
# `each COUNT TEMPLATE` prints that many lines, in which & stands for the line's number. `list` joins them with commas.
each() { seq "$1" | sed "s|.*|$2|"; }
list() { each "$@" | paste -sd,; }
# `padded BYTES BEFORE AFTER [CHARACTER]` fills the gap between two texts up to a total size.
padded() { printf %s "$2"; text $(($1 - ${#2} - ${#3})) "$4"; printf %s "$3"; }
object() { padded "$1" '{"text":"' '"}'; }
same() { [ "$1" = "$2" ] || { echo "found ${1:0:300} (${#1} bytes), expected ${2:0:300} (${#2} bytes)" >&2; return 1; }; }

isx() { isxctl "$@" --timeout 100s; }
# `define SERVICE` reads the rest of a schema from standard input. A new service gets a replica on each node.
define() {
    { echo "service = '$1'"; cat; } > schema.new
    if [ -e $1.toml ]; then
        cmp -s schema.new $1.toml || isx schema apply -f schema.new --allow-breaking --yes
    else
        isx service create $1 --schema schema.new --replicas "$(ls -d dev/n? | wc -l)"
    fi
    mv schema.new $1.toml
}
# `holds SERVICE KEY DOCUMENT`
holds() { same "$(isx entity "$1" get "$2" -o plain -q)" "$3"; }
# `web PATH OPTION...`
web() { curl -sSK dev/curl --fail-with-body -H 'isx-timeout-ms: 60000' "${@:2}" "https://isx.internal/v1/$1"; }
# `member NAME` prints the values of the JSON members of that name. They must not contain commas.
member() { grep -o "\"$1\":[^,}]*" | cut -d: -f2-; }

# `pull SERVICE.HANDLER [MESSAGES]` waits for a task, and saves it in the file `task`.
pull() {
    : > task
    until grep -q '"entity"' task; do
        web _work --json "{\"handlers\":[\"$1\"],\"maxMessages\":${2:-1}}" > task || { cat task; return 1; }
    done
}
# `results MEMBERS` prints a request that gives each message of the task this outcome.
results() {
    local id messages=
    for id in $(member id < task); do messages+=",{\"id\":$id,\"attempt\":1,$1}"; done
    printf '{"results":[{"entity":%s,"version":%s,"messages":[%s]}]}' "$(member entity < task)" "$(member version < task)" "${messages#,}"
}
# `finish COUNT` sends the results from standard input. That many must be committed.
finish() { web _work --json @- > receipt || true; cat receipt; same "$(member committed < receipt)" "$1"; }
# `queue KEY [FILE]` calls the handler `job.run`. The key also identifies the call.
queue() { web job/$1/call/run -H 'prefer: wait=0' -H "idempotency-key: $1" --json "${2:+@$2}"; }
# `define_job [LINE...]`
define_job() {
    printf '%s\n' 'fields.text.type = "json"' 'handler.run = { create = true, timeout = "10m", attempts = 1 }' "$@" | define job
}
