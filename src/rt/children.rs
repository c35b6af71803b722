//! Child processes that end when this process ends. `ringlog cluster` uses them to run a cluster on one machine.
#![expect(unsafe_code, reason = "kill and prctl have no safe wrapper in std")]
#![expect(clippy::disallowed_types, reason = "their output goes to files")]

use super::stop::StopSignals;
use std::fs::File;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

/// Interval between two checks of the processes.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

pub struct ChildProcesses {
    signals: StopSignals,
    running: Vec<(String, Child)>,
}

impl Default for ChildProcesses {
    fn default() -> Self {
        ChildProcesses { signals: StopSignals::block(), running: Vec::new() }
    }
}

impl ChildProcesses {
    /// Starts a process that writes its output to `output`. It has a process group of its own, so the terminal's Ctrl-C
    /// doesn't reach it. It gets SIGTERM when this process dies.
    ///
    /// # Errors
    /// The process can't be started.
    pub fn start(&mut self, name: &str, program: &Path, args: &[String], output: File) -> io::Result<()> {
        let mut command = Command::new(program);
        command.args(args).stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output).process_group(0);
        // SAFETY: between fork and exec the closure only makes system calls, which allocate nothing; a `sigset_t` is
        // valid as zeros.
        unsafe {
            command.pre_exec(|| {
                // This process blocks some signals (see `StopSignals`). The child would inherit the mask and never
                // receive them.
                let mut none: libc::sigset_t = std::mem::zeroed();
                libc::sigemptyset(&raw mut none);
                let unblocked = libc::sigprocmask(libc::SIG_SETMASK, &raw const none, std::ptr::null_mut());
                match (unblocked, libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGTERM)) {
                    (0, 0) => Ok(()),
                    _ => Err(io::Error::last_os_error()),
                }
            })
        };
        self.running.push((name.to_owned(), command.spawn()?));
        Ok(())
    }

    /// Whether all child processes have ended.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.running.is_empty()
    }

    /// Waits for `CHECK_INTERVAL`; true if this process was asked to stop meanwhile.
    #[must_use]
    pub fn wait_for_stop(&self) -> bool {
        self.signals.wait(CHECK_INTERVAL)
    }

    /// The processes that have ended since the last call, with their exit status.
    pub fn take_ended(&mut self) -> Vec<(String, ExitStatus)> {
        let mut ended = Vec::new();
        self.running.retain_mut(|(name, child)| match child.try_wait() {
            Ok(Some(status)) => {
                ended.push((name.clone(), status));
                false
            }
            _ => true,
        });
        ended
    }

    /// Sends SIGTERM to all remaining processes.
    pub fn terminate(&self) {
        for (_, child) in &self.running {
            if let Ok(pid) = libc::pid_t::try_from(child.id()) {
                // SAFETY: the call takes no pointers. The child hasn't been waited for, so its process ID can't have
                // been reused.
                unsafe { libc::kill(pid, libc::SIGTERM) };
            }
        }
    }

    /// Sends SIGKILL to all remaining processes and waits for them.
    pub fn kill(&mut self) {
        for (_, child) in &mut self.running {
            // Fails only if the process has ended already.
            let _ = child.kill();
            let _ = child.wait();
        }
        self.running.clear();
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "a test looks at files")]
mod tests {
    use super::*;
    use crate::testing::Scratch;

    fn output(scratch: &Scratch, name: &str) -> File {
        File::create(scratch.0.join(name)).unwrap()
    }

    #[test]
    fn children_write_output_and_are_terminated_and_killed() {
        let scratch = Scratch::new("children");
        let shell = Path::new("/bin/sh");
        let run = |script: &str| vec!["-c".to_owned(), script.to_owned()];
        let mut children = ChildProcesses::default();
        children.start("short", shell, &run("echo said; exit 3"), output(&scratch, "short")).unwrap();
        children.start("long", shell, &run("exec sleep 1000"), output(&scratch, "long")).unwrap();
        children
            .start("deaf", shell, &run("trap '' TERM; while :; do sleep 0.1; done"), output(&scratch, "deaf"))
            .unwrap();
        let mut ended = Vec::new();
        while ended.is_empty() {
            assert!(!children.wait_for_stop());
            ended = children.take_ended();
        }
        assert_eq!((ended[0].0.as_str(), ended[0].1.code()), ("short", Some(3)));
        assert_eq!(std::fs::read_to_string(scratch.0.join("short")).unwrap(), "said\n");
        children.terminate();
        ended.clear();
        while ended.is_empty() {
            let _ = children.wait_for_stop();
            ended = children.take_ended();
        }
        assert_eq!((ended.len(), ended[0].0.as_str()), (1, "long"));
        children.kill();
        assert!(children.is_empty());
    }
}
