# Sourced by the shell scripts of ci/. It gives a script a scratch folder (WORK), 99 ports (from PORT on), and brokers,
# which cluster.py starts. README.md describes the variables RINGLOG, BROKER and KEEP.

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
RINGLOG=$(realpath -ms "${RINGLOG:-$ROOT/target/release/ringlog}")
BROKER=${BROKER:-ringlog}
export RINGLOG BROKER
# On a terminal, commands would ask before they destroy something.
exec < /dev/null
exec {PORTS}< <("$ROOT/ci/lib/cluster.py" ports)
read -r -u "$PORTS" PORT
BROKER_PID=
# Other processes that a script has started. They are killed when it exits.
HELPERS=()
WORK=$(mktemp -d "${TMPDIR:-/tmp}/ringlog-ci.XXXXXX")
DATA=$WORK/broker/node-1

fail() {
    echo "FAILED: $*" >&2
    if [ -s "$WORK/broker.log" ]; then
        echo "-- the broker's last lines:" >&2
        tail -n 20 "$WORK/broker.log" >&2
    fi
    exit 1
}

clean_up() {
    local status=$? pid
    for pid in $BROKER_PID "${HELPERS[@]}"; do
        kill -9 "$pid" 2> /dev/null && wait "$pid" 2> /dev/null || true
    done
    if [ "$status" = 0 ] || [ -z "${KEEP:-}" ]; then rm -rf "$WORK"; else echo "kept: $WORK" >&2; fi
}
trap clean_up EXIT

# launch broker|cluster NAME PORT [KEY=VALUE...]: starts it in $WORK/NAME, with its log in $WORK/NAME.log. Its process
# is $!, and is killed when the script exits.
launch() {
    "$ROOT/ci/lib/cluster.py" "$1" "$WORK/$2" "${@:3}" >> "$WORK/$2.log" 2>&1 &
    HELPERS+=("$!")
}

# await PORT PID: waits until the process serves connections.
await() {
    local until=$((SECONDS + 120))
    while ((SECONDS < until)); do
        "$ROOT/ci/lib/cluster.py" serves "$1" && return
        kill -0 "$2" 2> /dev/null || fail "the broker ended while starting"
        sleep 0.1
    done
    fail "the broker hasn't started after two minutes"
}

# broker_start PORT [KEY=VALUE...]: starts the script's main broker, with its data in $DATA, and waits for it.
broker_start() {
    launch broker broker "$@"
    BROKER_PID=$!
    unset 'HELPERS[-1]'
    await "$1" "$BROKER_PID"
}

broker_kill() {
    kill -9 "$BROKER_PID"
    wait "$BROKER_PID" 2> /dev/null || true
    BROKER_PID=
}

# broker_stop SECONDS: sends SIGTERM, and expects a clean exit in time. Apache Kafka gets a minute.
broker_stop() {
    local status=0 clean=0 pid=$BROKER_PID
    if [ "$BROKER" = kafka ]; then clean=143 && set -- 60; fi
    kill -TERM "$pid"
    (sleep "$1" && kill -9 "$pid") > /dev/null 2>&1 &
    local watchdog=$!
    wait "$pid" || status=$?
    BROKER_PID=
    kill "$watchdog" 2> /dev/null || true
    [ "$status" != 137 ] || fail "the broker still runs $1 s after SIGTERM"
    [ "$status" = "$clean" ] || fail "the broker ended with status $status after SIGTERM"
}
