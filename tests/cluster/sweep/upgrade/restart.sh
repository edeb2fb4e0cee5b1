# Usage: NODE_NAME=n1 sh restart.sh old|new|stop
# Like `systemctl --no-block restart`, it exits before the node has restarted. The lock orders the two processes.
set -e
node=c/$NODE_NAME
if [ -e "$node/pid" ]; then
    kill "$(cat "$node/pid")"
    rm "$node/pid"
fi
if [ "$1" = stop ]; then
    exec flock "$node/lock" true
fi
setsid flock --no-fork "$node/lock" "./isxd-$1" run --config "$node/isxd.toml" >> "$node/log" 2>&1 &
echo $! > "$node/pid"
