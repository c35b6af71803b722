#!/usr/bin/env bash
# With IORING_SETUP_DEFER_TASKRUN, a call of io_uring_enter delivers 20 completions, however many are ready.
#
# Software: the crate io-uring 0.7.16 on Linux 7.3. Linux has this limit since 6.13 (IO_LOCAL_TW_DEFAULT_MAX).
# One would expect: an event loop that enters the kernel once in each iteration sees all ready sockets, as without the flag.
# What happens: the kernel keeps the other completions for later calls, in order, and sets IORING_SQ_TASKRUN again.
# Output seen: "deferred: 20 of 200" and "default: 200 of 200".
# Known: liburing, issue 1474.
# What it means: if an iteration takes 3 ms, a completion behind 1,000 others waits for 150 ms. Needs Rust.
set -euo pipefail

dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
cargo init --quiet --vcs none --name backlog
cargo add --quiet io-uring@=0.7.16

cat > src/main.rs <<'RUST'
use io_uring::{IoUring, opcode::PollAdd, types::Fd};
use std::{io::Write, os::fd::AsRawFd, os::unix::net::UnixStream};

fn main() {
    let deferred = IoUring::builder().setup_single_issuer().setup_defer_taskrun().setup_taskrun_flag().build(256);
    for (name, mut ring) in [("deferred", deferred.unwrap()), ("default", IoUring::new(256).unwrap())] {
        let (socket, mut peer) = UnixStream::pair().unwrap();
        let polls = vec![PollAdd::new(Fd(socket.as_raw_fd()), 1).build(); 200];
        unsafe { ring.submission().push_multiple(&polls).unwrap() };
        ring.submit().unwrap();
        peer.write_all(b"x").unwrap();
        ring.submit().unwrap();
        println!("{name}: {} of 200", ring.completion().len());
    }
}
RUST
cargo run --quiet | tee output
[ "$(cat output)" = $'deferred: 20 of 200\ndefault: 200 of 200' ]
