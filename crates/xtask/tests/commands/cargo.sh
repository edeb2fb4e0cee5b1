#!/usr/bin/env bash
# Stands in for cargo, and for the simulator that it builds. Logs what it runs, and then evaluates $HOOK.
ARGUMENTS=$*
log() {
  echo "$1" >> "$LOG"
  ran=$1
  eval "${HOOK:-}"
}
case "$*" in
  metadata*) exec "$REAL_CARGO" "$@" ;;
  *--list*)
    log list
    [[ $* != *sweep::search ]] || TESTS=search
    for name in ${TESTS-one two three}; do echo "$name: test"; done ;;
  *--no-run*)
    log "build $*"
    ln -sf "$0" sim-0
    echo "{\"executable\":\"$PWD/sim-0\"}" ;;
  *sweep::outcomes)
    log "$ISX_MUTANT:$ISX_SEED"
    if [[ -n $ISX_MUTANT && $ISX_SEED == "${FINDS:-3}" ]]; then
      echo "outcome $ISX_KIND $ISX_SEED: S1 LIN"
      exit 101
    fi
    echo "outcome $ISX_KIND $ISX_SEED: pass" ;;
  *)
    if [[ $* == *--exact* ]]; then log "${*: -1}"; else log "$*"; fi
    echo "test result: ok. ${PASSED:-1} passed; 0 failed" ;;
esac
