//! Starts the real broker binary for a test, on the loopback interface and with a data directory of its own.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "a test starts processes, reads their files and talks to them over sockets"
)]

pub(crate) mod client;
pub(crate) mod healthy;

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

/// How long a test waits for anything before it fails. Long, because on a busy machine an unoptimized broker may get a
/// few percent of a core. Below `connections.max.idle.ms`, or a wait for the end of a connection could never fail.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(300);

/// `WAIT_MAX` in milliseconds, for the timeout field of a request.
pub(crate) const TIMEOUT_MS: i32 = WAIT_MAX.as_millis() as i32;

/// The broker binary: the one under test, or another build of it for measurements.
pub(crate) fn binary() -> PathBuf {
    std::env::var_os("RINGLOG_TEST_BINARY")
        .map_or_else(|| PathBuf::from(env!("CARGO_BIN_EXE_ringlog")), PathBuf::from)
}

/// Reads a number from the environment, for full-size runs of a test.
pub(crate) fn size_from_env(variable: &str, default: usize) -> usize {
    std::env::var(variable).map_or(default, |text| text.parse().expect("a size is a whole number"))
}

/// Polls until `found` returns a value.
pub(crate) fn wait_for<T>(what: &str, mut found: impl FnMut() -> Option<T>) -> T {
    let begun = Instant::now();
    loop {
        if let Some(value) = found() {
            return value;
        }
        assert!(begun.elapsed() < WAIT_MAX, "gave up waiting for {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// A folder for one test, on a disk that supports direct I/O. It is removed at the end, unless the test fails.
#[derive(Debug)]
pub(crate) struct TestDir(pub(crate) PathBuf);

impl TestDir {
    pub(crate) fn new(name: &str) -> Self {
        TestDir::under(Path::new(env!("CARGO_TARGET_TMPDIR")), name)
    }

    pub(crate) fn under(top: &Path, name: &str) -> Self {
        let path = top.join(format!("{name}-{}", std::process::id()));
        let _ = fs::remove_dir_all(&path);
        fs::create_dir_all(&path).expect("a folder for the test");
        TestDir(path)
    }
}

impl Drop for TestDir {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            let _ = fs::remove_dir_all(&self.0);
        }
    }
}

/// The command line of a broker.
#[derive(Clone, Debug)]
pub(crate) struct Launch {
    /// A program that runs the binary, with its arguments, such as `prlimit` or `setpriv`.
    pub(crate) wrapper: Vec<String>,
    /// Arguments after `start`.
    pub(crate) args: Vec<String>,
    /// Additional environment variables.
    pub(crate) env: Vec<(String, String)>,
    /// The file that standard output and standard error are appended to.
    pub(crate) log: PathBuf,
}

impl Launch {
    /// A broker on a free port, with its data in `scratch/data`.
    pub(crate) fn new(scratch: &TestDir) -> Self {
        let data = scratch.0.join("data");
        Launch {
            wrapper: Vec::new(),
            args: vec![
                "--data-dir".into(),
                data.display().to_string(),
                "--listen".into(),
                "127.0.0.1:0".into(),
            ],
            env: Vec::new(),
            log: scratch.0.join("log"),
        }
    }

    pub(crate) fn shards(self, shards: usize) -> Self {
        self.arg("--shards").arg(&shards.to_string())
    }

    pub(crate) fn arg(mut self, arg: &str) -> Self {
        self.args.push(arg.to_owned());
        self
    }

    pub(crate) fn set(self, key: &str, value: impl std::fmt::Display) -> Self {
        self.arg("--set").arg(&format!("{key}={value}"))
    }

    pub(crate) fn wrapped(mut self, wrapper: &[&str]) -> Self {
        self.wrapper = wrapper.iter().map(|&word| word.to_owned()).collect();
        self
    }

    /// Starts the process and appends its output to the log.
    pub(crate) fn spawn(&self) -> Child {
        let out = File::options().create(true).append(true).open(&self.log).expect("the log can be written");
        let program = binary().into_os_string();
        let mut words = self.wrapper.iter().map(Into::into).chain([program]);
        let mut command = Command::new(words.next().expect("there is a program"));
        command.args(words).arg("start").args(&self.args).envs(self.env.iter().cloned());
        command.stdin(Stdio::null()).stderr(out.try_clone().expect("a second handle")).stdout(out);
        command.spawn().expect("the broker starts")
    }

    /// Starts a broker and waits until it serves clients.
    pub(crate) fn start(&self) -> BrokerProcess {
        let before = fs::metadata(&self.log).map_or(0, |meta| meta.len());
        let mut child = self.spawn();
        let address = wait_for("the broker's address", || {
            if let Some(status) = child.try_wait().expect("its status can be read") {
                panic!("the broker ended while starting ({status}):\n{}", self.output());
            }
            listen_address(&read_from(&self.log, before))
        });
        BrokerProcess { child, address, launch: self.clone() }
    }

    /// All output so far.
    pub(crate) fn output(&self) -> String {
        read_from(&self.log, 0)
    }
}

fn read_from(path: &Path, from: u64) -> String {
    let bytes = fs::read(path).unwrap_or_default();
    let from = usize::try_from(from).map_or(bytes.len(), |from| from.min(bytes.len()));
    String::from_utf8_lossy(&bytes[from..]).into_owned()
}

/// Finds the address in the line that a broker prints once it serves clients.
fn listen_address(output: &str) -> Option<SocketAddr> {
    let (_, rest) = output.split_once("bootstrap server ")?;
    let (address, _) = rest.split_once(',')?;
    let port = address.rsplit_once(':')?.1.parse().ok()?;
    Some(SocketAddr::from(([127, 0, 0, 1], port)))
}

/// A running broker. It is killed when dropped.
#[derive(Debug)]
pub(crate) struct BrokerProcess {
    child: Child,
    pub(crate) address: SocketAddr,
    pub(crate) launch: Launch,
}

impl BrokerProcess {
    pub(crate) fn client(&self) -> client::TestClient {
        client::TestClient::connect(self.address)
    }

    /// HOST:PORT of the broker's admin listener.
    pub(crate) fn admin_address(&self) -> String {
        wait_for("the admin address in the log", || {
            Some(self.launch.output().rsplit_once("metrics are at http://")?.1.split_once('/')?.0.to_owned())
        })
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Sends a signal by name: TERM, INT, USR1.
    pub(crate) fn signal(&self, name: &str) {
        let status = Command::new("kill").arg(format!("-{name}")).arg(self.pid().to_string()).status();
        assert!(status.expect("kill runs").success(), "the broker still runs");
    }

    /// Waits until the process ends.
    pub(crate) fn wait(&mut self) -> ExitStatus {
        wait_for("the broker's end", || self.child.try_wait().expect("its status can be read"))
    }

    /// Sends SIGTERM and expects a clean exit.
    pub(crate) fn stop(mut self) {
        self.signal("TERM");
        let status = self.wait();
        assert_eq!(status.code(), Some(0), "a clean end:\n{}", self.launch.output());
    }

    /// Kills the process with SIGKILL, like a crash.
    pub(crate) fn kill(mut self) {
        self.child.kill().expect("the broker still runs");
        self.child.wait().expect("its end can be waited for");
    }

    /// Panics if the process has ended.
    pub(crate) fn assert_alive(&mut self) {
        if let Some(status) = self.child.try_wait().expect("its status can be read") {
            panic!("the broker ended ({status}):\n{}", self.launch.output());
        }
    }

    /// Resident memory in bytes.
    pub(crate) fn rss(&self) -> usize {
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid())).expect("the broker runs");
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).expect("a VmRSS line");
        line.split_whitespace().next().and_then(|kib| kib.parse::<usize>().ok()).expect("a number") * 1024
    }

    /// Bytes that the process has read from storage devices (proc_pid_io(5)).
    pub(crate) fn read_bytes(&self) -> u64 {
        let io = fs::read_to_string(format!("/proc/{}/io", self.pid())).expect("the broker runs");
        let read =
            io.lines().find_map(|line| line.strip_prefix("read_bytes: ")).expect("the kernel reports it");
        read.parse().expect("a number")
    }

    /// Number of open file descriptors.
    pub(crate) fn descriptors(&self) -> usize {
        fs::read_dir(format!("/proc/{}/fd", self.pid())).expect("the broker runs").count()
    }
}

impl Drop for BrokerProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            let output = self.launch.output();
            let lines: Vec<&str> = output.lines().rev().take(30).collect();
            eprintln!("the broker's last lines, newest first:\n{}", lines.join("\n"));
        }
    }
}

/// Returns by how many bytes a broker's resident memory grew while `run` ran, at its peak. It is sampled every few
/// milliseconds.
pub(crate) fn measure_growth<T>(broker: &BrokerProcess, run: impl FnOnce() -> T) -> (usize, T) {
    use std::sync::atomic::{AtomicBool, Ordering};
    let before = settled_rss(broker);
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let watch = scope.spawn(|| {
            let mut most = before;
            while !done.load(Ordering::Relaxed) {
                most = most.max(broker.rss());
                std::thread::sleep(Duration::from_millis(3));
            }
            most
        });
        let guard = SetOnDrop(&done);
        let value = run();
        drop(guard);
        let most = watch.join().expect("the watch doesn't fail");
        (most - before, value)
    })
}

/// Returns the resident memory once it is stable. In a new broker a background thread touches part of the memory in
/// advance, when the CPU is idle, and that must not count as growth caused by an attack.
fn settled_rss(broker: &BrokerProcess) -> usize {
    let mut before = broker.rss();
    for _ in 0..30 {
        std::thread::sleep(Duration::from_millis(300));
        let now = broker.rss();
        if now <= before + (256 << 10) {
            return now;
        }
        before = now;
    }
    before
}

/// Sets a flag when dropped, so that a failing test doesn't wait for its helper thread forever.
struct SetOnDrop<'a>(&'a std::sync::atomic::AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, std::sync::atomic::Ordering::Relaxed);
    }
}
