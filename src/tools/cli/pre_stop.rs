//! `ringlog pre-stop`: the hook that delays the stop of a pod while the cluster needs its broker. Kubernetes gives a
//! hook neither the pod's number nor a shell, so the command asks the broker in its own container.
//!
//! The kubelet doesn't interrupt a running hook, even if the pod is deleted again with a shorter grace period. So the
//! hook listens on a socket, and ends when `ringlog pre-stop --now` connects.
#![expect(clippy::disallowed_methods, reason = "this command runs no shard")]

use crate::sources;
use clap::Args;
use ringlog_commands::pages::DataDirFlags;
use ringlog_rt::{get_page_unix, print_line};
use std::io;
use std::net::ToSocketAddrs;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::time::{Duration, Instant};

const PAGE: &str = "/health/safe-to-stop";
const PAUSE: Duration = Duration::from_secs(1);

/// An abstract socket belongs to the pod's network, needs no disk, and ends with its process.
const HOOK_SOCKET: &str = "ringlog-pre-stop";

/// A broker counts as hung after this many requests in a row without an answer. One may fail under load.
const UNANSWERED_MAX: u32 = 3;

/// How often `--now` looks for the hook, which begins a moment after the deletion of the pod.
const SEARCHES_MAX: u32 = 15;

#[derive(Debug, Args)]
pub struct PreStopFlags {
    /// Give up after this time.
    #[arg(long, value_name = "SECONDS", default_value_t = 3600)]
    wait_seconds: u64,
    /// End as soon as DNS no longer has this name, because the whole cluster is being removed.
    #[arg(long, value_name = "HOST")]
    service: Option<String>,
    /// End the hook that waits in this pod, so that the broker stops although the cluster may need it.
    #[arg(long, conflicts_with_all = ["wait_seconds", "service"])]
    now: bool,
    #[command(flatten)]
    local: DataDirFlags,
}

/// Waits until the broker may stop, or until waiting can't help.
///
/// # Errors
/// The cluster still needs the broker when the time is over, or `--now` finds no hook.
pub(super) fn run(flags: &PreStopFlags) -> Result<(), Vec<String>> {
    let hook = SocketAddr::from_abstract_name(HOOK_SOCKET).map_err(|error| vec![error.to_string()])?;
    print_line(&if flags.now { end_hook(&hook)? } else { wait(flags, &hook)? });
    Ok(())
}

/// Returns why the wait is over.
fn wait(flags: &PreStopFlags, hook: &SocketAddr) -> Result<String, Vec<String>> {
    let socket = ringlog_pages::socket_path(&sources::data_dir(&flags.local)?.0);
    // A hook that fails lets the broker stop, so the hook goes on without its socket.
    let listener = UnixListener::bind_addr(hook).ok().filter(|it| it.set_nonblocking(true).is_ok());
    let (begun, mut unanswered) = (Instant::now(), 0);
    loop {
        match get_page_unix(&socket, PAGE) {
            Ok(_) => return Ok("the broker may stop".to_owned()),
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => unanswered = 0,
            Err(_) if unanswered + 1 < UNANSWERED_MAX => unanswered += 1,
            // A broker that hangs or has ended serves nobody, and a restart is its remedy.
            Err(error) => return Ok(format!("the broker doesn't answer at {}: {error}", socket.display())),
        }
        if listener.as_ref().is_some_and(|listener| listener.accept().is_ok()) {
            return Ok("an operator has ended the wait".to_owned());
        }
        if let Some(name) = flags.service.as_ref().filter(|name| is_removed(name)) {
            return Ok(format!("{name} is gone, so the whole cluster stops"));
        }
        if begun.elapsed().as_secs() >= flags.wait_seconds {
            let seconds = flags.wait_seconds;
            return Err(vec![format!(
                "the cluster still needs this broker after {seconds} s; `ringlog doctor` says what is wrong"
            )]);
        }
        std::thread::sleep(PAUSE);
    }
}

fn end_hook(hook: &SocketAddr) -> Result<String, Vec<String>> {
    for _ in 0..SEARCHES_MAX {
        if UnixStream::connect_addr(hook).is_ok() {
            return Ok("the broker stops now".to_owned());
        }
        std::thread::sleep(PAUSE);
    }
    Err(vec!["no hook waits in this pod; delete the pod first".to_owned()])
}

/// Whether DNS denies that the name exists. A name server that doesn't answer says nothing about the cluster. The
/// standard library tells the two cases apart only by glibc's texts for `EAI_NONAME` and `EAI_NODATA`.
fn is_removed(name: &str) -> bool {
    let denials = ["Name or service not known", "No address associated"];
    (name, 0).to_socket_addrs().is_err_and(|error| denials.iter().any(|it| error.to_string().contains(it)))
}
