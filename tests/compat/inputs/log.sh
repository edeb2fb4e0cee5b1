# Prints the steps of the log that a release records, one TOML value a line. Commands are written in serde's form, with:
#
#   '@plain/a', '@plain'     the position of an entity, and the end of a service
#   '@shard 2', '@epoch 2'   the current descriptor and epoch of s-2
#   '@half hashed'           the middle of a hashed service
#   '@timers'                all timers that are set
#   '@ticks true 1000'       all timers of the wall clock, with whether they fire, and their next time or `none`
#   '@keys plain'            the keys of a service's rows
#   '@rebuild plain.by-a'    the number of that rebuild
#   '@history 2'             the epoch of s-2 and the revision of its history
#   '@past plain/a'          the keys of an entity's retained history
#   '@cursor trip/a'         the end of a run's journal
#   '@token trip/a 1'        the token of a run's call with that id
#   '@row 00ff'              the value of the row with this key
#   '@hex 00ff', '@file PATH', '@null'
#   {letter=...}             the bytes of a message
#   {like=VALUE,...}         a value with other fields
#
# The id of a handler's result is the place of its message in the inbox, from 0.
set -eu +B
id=0 is_open='' level=3

# Applies a command to $shard, $after ms after the last entry. Commands between `open` and `close` share an entry.
# The entry carries $stamp, if that is set.
apply() { if [[ $is_open ]]; then printf '%s,' "$1"; else open; apply "$1"; close; fi; }
open() { is_open=1; printf '{shard=%s,elapsed=%s,%scommands=[' "$shard" "${after:-10}" "${stamp:+stamp=$stamp,}"; }
close() { is_open=''; echo ']}'; }
# each COUNT COMMAND...: one entry that repeats a command, with % replaced by a counter.
each() { local n count=$1; shift; open; for n in $(seq "$count"); do "${@//%/$n}"; done; close; }
# rows KEY VALUE [COUNT]: stores rows directly. The key is a printf format.
rows() { echo "{key='@hex $(hex "$1")',value='$2',count=${3:-1}}"; }
hex() { printf "$1" | od -An -v -tx1 | tr -d ' \n'; }
text() { head -c "$1" /dev/zero | tr '\0' x; }
list() { local n; for n in $(seq "$1"); do ((n == 1)) || printf ,; printf %s "${2//%/$n}"; done; }
digest() { printf "'@hex %010x%054x'" "$1" "${2:-0}"; }
# node NUMBER [FIELDS]
node() {
    echo "{like={id=$1,name='n$1',address='127.0.0.1:$1',zone='z',membership='active',store_id=0,version='1',signs=false," \
        "overlay={intent='stay',maintenance_until_ms=0,labels={}},key=$(digest "$1")},${2:-}}"
}
# Founds a cluster. Shards: plain 1 to 3, advertiser 4, campaign 5, profile 6, hashed 7 and 8, box 9, item 10,
# order 11, wallet 12, team 13, member 14, till 15, trip 16, wallet.by-tags 17, desk 18.
# Unless the directory is the subject, they start at $level.
begin() {
    echo "{begin='$1',nodes=[$(node 1),$(node 2),$(node 3)],services=[['plain',['@plain/g','@plain/p']],['advertiser',[]]," \
        "['campaign',[]],['profile',[]],['hashed',['@half hashed']],['box',[]],['item',[]]," \
        "['order',[]],['wallet',[]],['team',[]],['member',[]],['till',[]],['trip',[]],['wallet.by-tags',[]],['desk',[]]]}"
    if (($2 > 0 && level > 1)); then for shard in $(seq 18); do apply "{Level=$level}"; done; fi
    shard=$2
}

# write ENTITY CHANGE [CONDITION]
write() { apply "{Write={service='${1%%/*}',key='${1#*/}',id=${request:-$((id += 256))},change=$2,condition=${3:-\"Always\"}}}"; }
put() { write "$1" "{Put='$2'}" "${3:-}"; }
patch() { write "$1" "{Patch='$2'}"; }
delete() { write "$1" "'Delete'"; }
send() { write "$1" "{Send={to=[$2],body=$3}}"; }
parcel() { apply "{Deliver=[{slot=1,to='@$1',from='@$2',session=$3,content=$4}]}"; }
letter() { echo "{letter={depth=${depth:-1},wall_ms=5,returns=${returns:-false},body=$1}}"; }
# deliver TO FROM BODY: the first message of a new session.
deliver() { parcel "$1" "$2" $((id += 256)) "{Letters={ticket=0,first=1,letters=[$(letter "$3")]}}"; }
acknowledge() { apply "{Acknowledge=[{from='@$1',to='@$2',session=$3,what=$4}]}"; }

for part in entities shards directory commits handlers lifecycle workflows history sessions recovery; do
    source "$(dirname "$0")/log-$part.sh"
done
