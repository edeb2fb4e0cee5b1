# `isxctl node restart`.

resumed_restart() {
    local n with='test "$NODE_NAME" != "$(cat broken)" && isxctl dev kill "$NODE_NAME" && isxctl dev start "$NODE_NAME" && echo "$NODE_NAME" >> restarted'
    fails 2 'required' isxctl node restart --restart-with true
    for n in 1 2 3; do printf '\n[runtime]\nmemory = "256MiB"\n' >> dev/n$n/isxd.toml; done
    isxctl node restart --all --restart-with "$with" --dry-run -o plain --columns NODE | sed -n 2p > broken
    fails 1 'restart command for .* failed' isxctl node restart --all --yes --restart-with "$with"
    says 'runtime.memory' isxctl health
    : > broken
    says "skipping $(cat restarted)" isxctl node restart --all --yes --restart-with "$with"
    [ "$(sort restarted | xargs)" = "n1 n2 n3" ]
    fails 1 '' finding SETTINGS_DIFFER
    for n in 1 2 3; do is_member n$n active; done
    healthy
}
