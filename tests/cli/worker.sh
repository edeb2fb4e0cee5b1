# A worker for handlers.txt, made of curl.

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
