#!/usr/bin/env bash
# Measures imports into three nodes, with the programs in $ISX_BIN (default: target/release).
#
#   benches/import.sh rate ROWS      CSV against JSON lines of the same documents, in three alternating pairs
#   benches/import.sh memory ROWS    peak memory of isxctl for many small rows, for 300 documents of 1 MB, for replacing those, and for large families, new and replaced
set -euo pipefail
mode=${1:?rate or memory} count=${2:?a count}
PATH=$(realpath "${ISX_BIN:-target/release}"):$PATH
scratch=$(mktemp -d)
cd "$scratch"
export ISX_DEV_DIR=$scratch/dev ISX_CONFIG=$scratch/contexts.toml XDG_STATE_HOME=$scratch
trap 'isxctl dev down > /dev/null 2>&1; rm -rf "$scratch"' EXIT
isxctl dev up > /dev/null

# `measure SERVICE FILE` imports into a service, which it creates if necessary.
measure() {
  isxctl service show "$1" > /dev/null 2>&1 || printf '%s\n' "service = '$1'" '[fields]' 'name.type = "string"' 'count.type = "integer"' 'price.type = "number"' 'starts.type = "timestamp"' |
    isxctl service create "$1" --schema - > /dev/null
  python3 -c 'import resource, subprocess, sys
summary = subprocess.check_output(sys.argv[1:], text=True).strip()
print(f"{sys.argv[5]}: {summary}, {resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss >> 10} MiB")' \
    isxctl entity "$1" import "$2" --rejects rejects --timeout 60s -q
}

# `families SERVICE KEY_ORDER` imports 300 parents with 900 children each, waits until the children are stored, and replaces them.
families() {
  printf '%s\n' "service = '$1'" "child_relation.members = { service = '$1_member', on_delete = 'cascade' }" > parent.toml
  printf '%s\n' "service = '$1_member'" "parent_relation.$1.service = '$1'" > child.toml
  { isxctl service create "$1"; isxctl service create "$1_member" --key-order "$2"; isxctl schema apply -f parent.toml -f child.toml; } > /dev/null
  for n in $(seq 300); do
    echo "{\"key\":\"$n\",\"document\":{\"members\":[$(seq -s, -f "{\"key\":\"$n-%g\"}" 900)]}}"
  done > families.jsonl
  measure "$1" families.jsonl
  deliver "$1_member" 270000
  measure "$1" families.jsonl
}

# `deliver SERVICE COUNT` waits until the service has so many entities and no message is pending.
deliver() {
  local deadline=$((SECONDS + 1200))
  until [ "$(isxctl entity "$1" export -q | wc -l)" = "$2" ] && [ -z "$(isxctl activity list --state pending --limit 1 -o name)" ]; do
    ((SECONDS < deadline)) || { echo "$1 has not got its $2 entities in 20 minutes" >&2; exit 1; }
    sleep 10
  done
}

{ echo 'ID;Name;Count;Price;Starts'; seq -w "$count" | sed 's/.*/k&;"Spring; week &";1.200;1.299,90;31.01.2026 12:30/'; } > rows.csv
measure first rows.csv
if [ "$mode" = rate ]; then
  isxctl entity first export -q --out rows.jsonl
  for pair in a b c; do measure "json$pair" rows.jsonl; measure "csv$pair" rows.csv; done
else
  { echo id,name; for n in $(seq 300); do printf '%s,%01000000d\n' "$n" 0; done; } > large.csv
  measure large large.csv
  { printf [; isxctl entity large export -q | paste -sd,; echo ]; } | gzip -1 > large.json.gz
  measure array large.json.gz
  { echo id,name; seq 300 | sed 's/$/,short/'; } > short.csv
  measure large short.csv
  families team ordered
  families crew hashed
fi
