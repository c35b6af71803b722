//! Starts the child process that decodes records, and asks it.
//!
//! The child's standard input is a socket, on which it answers too. A message is a fixed number of parts, each after
//! its length. A request is a schema's ID, and either a schema or the message indexes and the payload of a record. A
//! response is a JSON text and a note, of which either may be empty.

use crate::JSON_BYTES_MAX;
use crate::frame::{Framed, SchemaId};
use crate::registry::{Schema, SchemaType};
use ringlog_base::SortedMap;
use std::io::{self, BufReader, ErrorKind, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// The argument with which the program must call `run_decoder`.
pub const DECODER_ARGUMENT: &str = "--decode-records";

/// The most memory that the child process can allocate.
pub(crate) const DECODER_BYTES_MAX: usize = 128 << 20;

/// Time limit for one schema or one record.
const TIME_MAX: Duration = Duration::from_secs(5);

/// The child keeps all its schemas, and is replaced when it has this many, or this many bytes of them.
const SCHEMAS_MAX: usize = 200;
const SCHEMAS_BYTES_MAX: usize = 4 << 20;

pub(crate) struct Launcher {
    pub(crate) arguments: &'static [&'static str],
    pub(crate) time_max: Duration,
}

impl Launcher {
    pub(crate) fn own_program() -> Self {
        Launcher { arguments: &[DECODER_ARGUMENT], time_max: TIME_MAX }
    }

    pub(crate) fn start(&self) -> Result<DecoderProcess, String> {
        self.spawn().map_err(|error| format!("The process that decodes records can't be started: {error}."))
    }

    /// The command has no `pre_exec`, so that the standard library uses `posix_spawn`. A `fork` would stop the shards
    /// while it copies their page tables.
    fn spawn(&self) -> io::Result<DecoderProcess> {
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
        let socket = BufReader::new(socket);
        Ok(DecoderProcess { child, socket, schemas: SortedMap::new(), schemas_bytes: 0, has_failed: false })
    }
}

pub(crate) struct DecoderProcess {
    child: Child,
    socket: BufReader<UnixStream>,
    schemas: SortedMap<SchemaId, SchemaType>,
    schemas_bytes: usize,
    has_failed: bool,
}

impl DecoderProcess {
    /// Whether the process must be replaced.
    pub(crate) fn is_spent(&self) -> bool {
        self.has_failed || self.schemas.len() >= SCHEMAS_MAX || self.schemas_bytes >= SCHEMAS_BYTES_MAX
    }

    /// The type of a schema that the process has.
    pub(crate) fn type_of(&self, id: SchemaId) -> Option<SchemaType> {
        self.schemas.get(&id).copied()
    }

    pub(crate) fn load(&mut self, id: SchemaId, schema: &Schema) -> Result<(), String> {
        let json = serde_json::to_vec(schema).expect("texts have a form in JSON");
        self.schemas_bytes += json.len();
        if let (_, Some(note)) = self.ask("schema", [id.to_string().as_bytes(), &json, &[], &[]])? {
            return Err(note);
        }
        self.schemas.insert(id, schema.schema_type);
        Ok(())
    }

    /// Returns the JSON and the note.
    pub(crate) fn decode(&mut self, framed: &Framed<'_>) -> Result<(Option<String>, Option<String>), String> {
        self.ask("record", [framed.id.to_string().as_bytes(), &[], &framed.indexes, &framed.payload])
    }

    pub(crate) fn kill(&mut self) {
        // These calls fail only if the process has ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    fn ask(&mut self, what: &str, request: [&[u8]; 4]) -> Result<(Option<String>, Option<String>), String> {
        let response = send(self.socket.get_mut(), &request).and_then(|()| receive(&mut self.socket));
        let text = |bytes: Vec<u8>| String::from_utf8(bytes).ok().filter(|text| !text.is_empty());
        let error = match response {
            Ok([json, note]) => return Ok((text(json), text(note))),
            Err(error) => error,
        };
        self.has_failed = true;
        self.kill();
        Err(match error.kind() {
            ErrorKind::WouldBlock | ErrorKind::TimedOut => format!("Decoding this {what} takes too long."),
            _ => format!(
                "The decoder has crashed on this {what}, which may need more than {} MiB of memory.",
                DECODER_BYTES_MAX >> 20
            ),
        })
    }
}

impl Drop for DecoderProcess {
    fn drop(&mut self) {
        self.kill();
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
