# Sourced by the scripts of this folder. Runs a broker on the loopback interface, with a data folder of its own.
# BROKER names the program to test. It is called as `BROKER DATA_DIR PORT` and serves in the foreground. The default,
# ci/lib/broker, is Ringlog's release build; ci/tools/kafka runs Apache Kafka, to validate the script itself.

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
BROKER=${BROKER:-$ROOT/ci/lib/broker}
BROKER_PID=
# Other processes that a script has started. They are killed when it exits.
HELPERS=()
WORK=$(mktemp -d "${TMPDIR:-/tmp}/ringlog-ci.XXXXXX")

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

listens() {
    (exec 3<> "/dev/tcp/127.0.0.1/$1") 2> /dev/null
}

# Prints a free port, below the range that the kernel assigns itself.
free_port() {
    local port
    for _ in $(seq 100); do
        port=$((20000 + RANDOM % 10000))
        listens "$port" || { echo "$port"; return; }
    done
    fail "no free port"
}

# broker_start PORT: starts the broker on the data of this run and waits until it accepts connections.
broker_start() {
    "$BROKER" "$WORK/data" "$1" >> "$WORK/broker.log" 2>&1 &
    BROKER_PID=$!
    for _ in $(seq 300); do
        listens "$1" && return
        kill -0 "$BROKER_PID" 2> /dev/null || fail "the broker ended while starting"
        sleep 0.1
    done
    fail "the broker doesn't listen after 30 s"
}

broker_kill() {
    kill -9 "$BROKER_PID"
    wait "$BROKER_PID" 2> /dev/null || true
    BROKER_PID=
}

# broker_stop SECONDS: sends SIGTERM, and expects exit status 0 (or BROKER_STOP_STATUS) in time.
broker_stop() {
    local status=0 pid=$BROKER_PID
    kill -TERM "$pid"
    (sleep "$1" && kill -9 "$pid") > /dev/null 2>&1 &
    local watchdog=$!
    wait "$pid" || status=$?
    BROKER_PID=
    kill "$watchdog" 2> /dev/null || true
    [ "$status" != 137 ] || fail "the broker still runs $1 s after SIGTERM"
    [ "$status" = "${BROKER_STOP_STATUS:-0}" ] || fail "the broker ended with status $status after SIGTERM"
}
