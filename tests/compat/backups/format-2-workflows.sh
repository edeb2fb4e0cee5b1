# format-2-workflows.tar.gz is a backup with runs in each stage, and with their calls in an outbox and in an inbox.
# `record` made it in an empty cluster of one node. Never record it again.
. "$REPO/tests/cli/worker.sh"
archive=$REPO/tests/compat/backups/format-2-workflows.tar.gz

isxctl() { command isxctl --timeout 60s "$@"; }
journal() { curl -fsSK "$ISX_DEV_DIR/curl" "https://isx.internal/v1/trip/$1/run/journal" | grep -o '"entries":.*'; }
has() { journal "$1" | grep -E "$2"; }
call() { echo "{\"kind\":\"$1\",\"id\":\"$2\",\"to\":\"$3\",\"name\":\"take\",\"data\":{}}"; }

answers() {
    isxctl entity trip export -q | grep -o '"document":.*' | sed 's/,"saved":.*/}/'
    for key in completed parked pending sleeping parent child; do journal $key; done
    isxctl entity trip timers sleeping -o name
    isxctl entity seat inbox s -o plain --columns HANDLER,FROM,DATA
}

record() {
    printf '%s\n' 'service = "trip"' 'workflow = { keep = "366d", signals = ["approve"] }' > trip.toml
    printf '%s\n' 'service = "seat"' 'handler.take = { create = true }' > seat.toml
    for service in trip seat; do isxctl service create $service --replicas 1 --schema $service.toml; done
    await serving
    start() { isxctl workflow start trip "$1" --data "\"$1\""; turn trip "$2"; }
    start completed '"then":"complete","result":7,"entries":[{"kind":"step","id":"1","name":"book","value":7}]'
    start parked '"then":"park","error":"step 1 differs"'
    start sleeping '"then":"suspend","until":4102444800000,"entries":[{"kind":"sleep","id":"1","until":4102444800000}]'
    isxctl workflow signal trip pending approve --data '"Ada"'
    isxctl workflow start trip parent
    turn trip "\"then\":\"suspend\",\"entries\":[$(call call 1 seat/s)]"
    await 'isxctl entity seat inbox s | grep take'
    isxctl activity park trip/parent seat/s --because test
    isxctl workflow signal trip parent approve
    turn trip "\"then\":\"suspend\",\"entries\":[$(call call 2 seat/s),$(call child 3 trip/child)]"
    await 'journal child'
    isxctl backup create --to pinned
    answers > answers
    tar --create --gzip --owner=0 --group=0 --numeric-owner --file "$archive" pinned answers
}

check() {
    tar --extract --file "$archive"
    isxctl backup verify --from pinned
    isxctl restore run --from pinned --yes
    # A restore adds its outage to each open run.
    answers | sed -E 's/,"postponed":[0-9]+//' | diff answers -
    says postponed isxctl entity trip get sleeping
    await 'isxctl workflow list trip --state parked -o name | grep -x parked'
    # The child is the only run that needs a worker. Its end, and both calls, must reach the parent.
    turn trip '"then":"complete","result":3'
    handle seat.take '"commit":{"put":{}},"reply":1'
    isxctl activity unpark trip/parent seat/s
    handle seat.take '"commit":{"put":{}},"reply":2'
    for id in 1 2 3; do await "has parent '\"id\":\"$id\",\"value\":$id'"; done
    turn trip '"then":"complete","result":6'
    [ "$(isxctl workflow result trip parent)" = 6 ]
    says 'already started' isxctl workflow start trip completed --data '"completed"'
    isxctl workflow start trip pending
    has pending '"kind":"signal".*"Ada".*"kind":"start"'
}
