//! Starts the child process that parses schemas and records, and asks it.
//!
//! The child's standard input is a socket, on which it answers too. A message is a fixed number of parts, each after
//! its length. A request is a task, the number of a schema, that schema unless the child has it, and a payload. A response
//! has the parts of a `Reply`.

use crate::JSON_BYTES_MAX;
use crate::task::{Job, Reply};
use ringlog_base::limits::PARSER_BYTES_MAX;
use ringlog_base::{SortedMap, SortedSet};
use ringlog_rt::spawn_helper;
use std::io::{self, BufReader, ErrorKind, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, SendError, Sender, channel};
use std::time::{Duration, Instant};

/// The argument with which the program must call `run_decoder`.
pub const DECODER_ARGUMENT: &str = "--decode-records";

/// Time limit for one job.
const TIME_MAX: Duration = Duration::from_secs(5);

/// A schema on which a shared child spends more than this part of the time limit rests for `REST_FACTOR` times the excess.
const TOLERATED_PART: u32 = 5;
const REST_FACTOR: u32 = 15;

/// A shared child ends after this time without a job, which returns its memory.
const IDLE_MAX: Duration = Duration::from_secs(30);

/// The child keeps all its schemas, and is replaced when it has this many, or this many bytes of them.
const SCHEMAS_MAX: usize = 200;
const SCHEMAS_BYTES_MAX: usize = 4 << 20;

/// The child process of one thread. It starts with the first job, and ends with this value or with the thread.
pub struct Parser {
    pub(crate) arguments: &'static [&'static str],
    pub(crate) time_max: Duration,
    pub(crate) process: Option<Process>,
}

impl Default for Parser {
    fn default() -> Self {
        Parser { arguments: &[DECODER_ARGUMENT], time_max: TIME_MAX, process: None }
    }
}

impl Parser {
    /// Blocks until the child has replied, or has missed its time limit.
    ///
    /// # Errors
    /// A sentence that says why there is no reply. The next job gets a new child.
    pub fn ask(&mut self, job: &Job) -> Result<Reply, String> {
        self.process.take_if(Process::is_spent);
        let mut process = match self.process.take() {
            Some(process) => process,
            None => {
                self.spawn().map_err(|error| format!("The parser's process can't be started: {error}."))?
            }
        };
        let reply = process.ask(job).map_err(|error| match error.kind() {
            ErrorKind::WouldBlock | ErrorKind::TimedOut => {
                format!("With over {} s, parsing it takes too long.", TIME_MAX.as_secs())
            }
            _ => format!(
                "The parser has crashed on it, probably because it needs more than {} MiB of memory.",
                PARSER_BYTES_MAX >> 20
            ),
        })?;
        self.process = Some(process);
        Ok(reply)
    }

    /// The command has no `pre_exec`, so that the standard library uses `posix_spawn`. A `fork` would stop the shards
    /// while it copies their page tables.
    fn spawn(&self) -> io::Result<Process> {
        let (socket, other_end) = UnixStream::pair()?;
        socket.set_read_timeout(Some(self.time_max))?;
        socket.set_write_timeout(Some(self.time_max))?;
        // This path is the running program even after an upgrade has replaced its file.
        let child = Command::new("/proc/self/exe")
            .arg0("ringlog-decoder")
            .args(self.arguments)
            // The environment may have passwords.
            .env_clear()
            // Otherwise the allocator maps 1 GiB before the limit is set, and the limit doesn't apply to that memory.
            .env("MIMALLOC_ARENA_RESERVE", "0")
            .stdin(OwnedFd::from(other_end))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            // Ctrl-C is for the parent, which may still have records to print.
            .process_group(0)
            .spawn()?;
        Ok(Process { child, socket: BufReader::new(socket), schemas: SortedSet::new(), schemas_bytes: 0 })
    }
}

type Done = Box<dyn FnOnce(Result<Reply, String>) + Send>;

/// The one child process of a broker, which any thread can ask. Jobs take turns in the order of their arrival, so each
/// caller must limit how many it has waiting.
#[derive(Clone)]
pub struct SharedParser(Sender<(Job, Done)>);

impl SharedParser {
    /// Starts the thread that waits for the child. The child starts with the first job.
    ///
    /// # Errors
    /// No thread can be started.
    pub fn start() -> io::Result<Self> {
        Self::start_with(Parser::default(), IDLE_MAX)
    }

    pub(crate) fn start_with(parser: Parser, idle_max: Duration) -> io::Result<Self> {
        let (sender, jobs) = channel();
        spawn_helper("parser", move || serve(parser, &jobs, idle_max))?;
        Ok(SharedParser(sender))
    }

    /// Queues a job. `done` gets the result of `Parser::ask`, on another thread.
    pub fn begin(&self, job: Job, done: Done) {
        if let Err(SendError((_, done))) = self.0.send((job, done)) {
            done(Err(THREAD_ENDED.to_owned()));
        }
    }

    /// Like `Parser::ask`.
    ///
    /// # Errors
    /// A sentence that says why there is no reply.
    pub fn ask(&self, job: Job) -> Result<Reply, String> {
        let (sender, reply) = channel();
        self.begin(job, Box::new(move |reply| _ = sender.send(reply)));
        reply.recv().unwrap_or_else(|_| Err(THREAD_ENDED.to_owned()))
    }
}

const THREAD_ENDED: &str = "The parser's thread has ended.";

fn serve(mut parser: Parser, jobs: &Receiver<(Job, Done)>, idle_max: Duration) {
    // The child inherits this. With a low priority, busy shards would make it miss its time limit.
    ringlog_rt::take_turns_with_shards();
    let mut rests = Rests::default();
    while let Ok((job, done)) = jobs.recv_timeout(idle_max).or_else(|_| {
        parser.process = None;
        jobs.recv()
    }) {
        done(rests.ask(&mut parser, &job));
    }
}

/// When each slow schema may be used again. Its producers retry, and would otherwise take all of the child's time.
#[derive(Default)]
struct Rests(SortedMap<u64, Instant>);

impl Rests {
    fn ask(&mut self, parser: &mut Parser, job: &Job) -> Result<Reply, String> {
        let Some(source) = &job.source else { return parser.ask(job) };
        let began = Instant::now();
        self.0.retain(|_, end| began < *end);
        if let Some(end) = self.0.get(&source.number) {
            let seconds = (*end - began).as_secs() + 1;
            return Err(format!(
                "The schema is so slow that it rests for {seconds} s, to leave time for others."
            ));
        }
        let reply = parser.ask(job);
        if let Some(excess) = began.elapsed().checked_sub(parser.time_max / TOLERATED_PART) {
            self.0.insert(source.number, Instant::now() + REST_FACTOR * excess);
        }
        reply
    }
}

pub(crate) struct Process {
    pub(crate) child: Child,
    socket: BufReader<UnixStream>,
    /// The numbers of the schemas that the child has.
    schemas: SortedSet<u64>,
    schemas_bytes: usize,
}

impl Process {
    /// Whether the process must be replaced. If it was killed while it was idle, the next job isn't to blame.
    fn is_spent(&mut self) -> bool {
        self.schemas.len() >= SCHEMAS_MAX
            || self.schemas_bytes >= SCHEMAS_BYTES_MAX
            || !matches!(self.child.try_wait(), Ok(None))
    }

    fn ask(&mut self, Job { task, source, payload }: &Job) -> io::Result<Reply> {
        let number = source.as_ref().map_or(u64::MAX, |it| it.number).to_ne_bytes();
        let unknown = source.as_ref().filter(|it| self.schemas.insert(it.number));
        let json = unknown.map_or(&[][..], |it| &it.json);
        self.schemas_bytes += json.len();
        send(self.socket.get_mut(), &[task, &number, json, payload])?;
        let [bytes, note] = receive(&mut self.socket)?;
        Ok(Reply { bytes, note: String::from_utf8(note).ok().filter(|note| !note.is_empty()) })
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // These calls fail only if the process has ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

pub(crate) fn send(socket: &mut impl Write, parts: &[&[u8]]) -> io::Result<()> {
    let mut message = Vec::new();
    for part in parts {
        message.extend_from_slice(&part.len().to_ne_bytes());
        message.extend_from_slice(part);
    }
    socket.write_all(&message)
}

pub(crate) fn receive<const N: usize>(socket: &mut impl Read) -> io::Result<[Vec<u8>; N]> {
    let mut parts = [const { Vec::new() }; N];
    for part in &mut parts {
        let mut length = [0; size_of::<usize>()];
        socket.read_exact(&mut length)?;
        let length = usize::from_ne_bytes(length);
        if length > JSON_BYTES_MAX {
            return Err(ErrorKind::InvalidData.into());
        }
        *part = vec![0; length];
        socket.read_exact(part)?;
    }
    Ok(parts)
}
