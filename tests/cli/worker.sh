# A worker for handlers.txt and workflows.txt, made of curl.

work() { curl -fsSK "$ISX_DEV_DIR/curl" -H 'content-type: application/json' -d "$1" https://isx.internal/v1/_work; }
# The value of the first member of this name in standard input.
member() { grep -oE "\"$1\":\"?[^\",}]*" | sed -nE '1s/^[^:]*:"?//p'; }
# `handle HANDLER RESULT` waits for a task, and answers its first message with these members.
handle() {
    local task=
    until grep -q '"entity"' <<< "$task"; do task=$(work "{\"handlers\":[\"$1\"],\"waitSeconds\":2}") || return; done
    local message="{\"id\":\"$(member id <<< "$task")\",\"attempt\":$(member attempt <<< "$task"),$2}"
    work "{\"results\":[{\"entity\":\"$(member entity <<< "$task")\",\"version\":$(member version <<< "$task"),\"messages\":[$message]}]}" > /dev/null
}
# `turn WORKFLOW MEMBERS` waits for a run that has work, and writes a turn with these members.
turn() {
    local task=
    until grep -q '"entity"' <<< "$task"; do task=$(work "{\"handlers\":[\"$1.run\"],\"waitSeconds\":2}") || return; done
    work "{\"turns\":[{\"entity\":\"$(member entity <<< "$task")\",\"after\":\"$(member cursor <<< "$task")\",$2}]}" > /dev/null
}
