#!/usr/bin/env bash
# A program that waits in io_uring for an idle socket shows as iowait, as if the disk were overloaded.
#
# Software: the crate io-uring 0.7.16 on Linux 6.18.
# One would expect: a wait for the network counts as idle time, as it does with epoll.
# What happens: the kernel counts each thread that sleeps in io_uring_enter with any request pending as blocked on I/O.
# `top` then shows 100 % "wa" on its core, and /proc/stat counts it in procs_blocked. The flag IORING_ENTER_NO_IOWAIT
# prevents that, but the crate doesn't pass it by default.
# Output seen: "submit_and_wait: blocked" and "with IORING_ENTER_NO_IOWAIT: not blocked".
# Known: the kernel has the flag for this purpose, and announces it as IORING_FEAT_NO_IOWAIT.
# What it means: alerts on iowait fire for idle servers that use io_uring without the flag, or on kernels that lack it.
#
# Needs Rust, and a kernel that has the flag.
set -euo pipefail

dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
cargo init --quiet --vcs none --name waiter
cargo add --quiet io-uring@=0.7.16

cat > src/main.rs <<'RUST'
use io_uring::{IoUring, opcode, types};
use std::os::{fd::AsRawFd, unix::net::UnixStream};

const THREADS: usize = 100;
const GETEVENTS: u32 = 1;
const NO_IOWAIT: u32 = 1 << 7;

fn wait(has_flag: bool) {
    let (socket, _silent_peer) = UnixStream::pair().unwrap();
    let mut ring = IoUring::new(2).unwrap();
    let readable = opcode::PollAdd::new(types::Fd(socket.as_raw_fd()), 1).build();
    unsafe { ring.submission().push(&readable).unwrap() };
    match has_flag {
        true => unsafe { ring.submitter().enter::<()>(1, 1, GETEVENTS | NO_IOWAIT, None).unwrap() },
        false => ring.submit_and_wait(1).unwrap(),
    };
    std::process::exit(1);
}

fn blocked() -> usize {
    let stat = std::fs::read_to_string("/proc/stat").unwrap();
    stat.lines().find_map(|line| line.strip_prefix("procs_blocked ")).unwrap().parse().unwrap()
}

fn main() {
    let (has_flag, before) = (std::env::args().len() > 1, blocked());
    (0..THREADS).for_each(|_| drop(std::thread::spawn(move || wait(has_flag))));
    std::thread::sleep(std::time::Duration::from_secs(2));
    println!("{}", if blocked() > before + THREADS / 2 { "blocked" } else { "not blocked" });
}
RUST

cargo build --quiet --target-dir target
plain=$(target/debug/waiter)
flagged=$(target/debug/waiter flag)
echo "submit_and_wait: $plain"
echo "with IORING_ENTER_NO_IOWAIT: $flagged"
[ "$plain, $flagged" = "blocked, not blocked" ]
echo 'as described'
