//! Reads standard input on a thread of its own, ahead of the records that are being sent.

use bytes::Bytes;
use ringlog_io::World;
use ringlog_lines::{CHUNK_BYTES, Lines};
use std::io;
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError, sync_channel};

/// How many chunks may wait.
const CHUNKS_MAX: usize = 32;

type Chunk = io::Result<Vec<u8>>;

/// What the input has at the moment.
pub(super) enum Arrival {
    Lines(Bytes),
    Nothing,
    End,
}

pub(super) struct InputQueue {
    chunks: Receiver<Chunk>,
    /// The chunk that `wait` received, which `take` returns next.
    first: Option<Chunk>,
}

impl InputQueue {
    pub(super) fn start() -> io::Result<Self> {
        let (sender, chunks) = sync_channel(CHUNKS_MAX);
        ringlog_rt::spawn_helper("input", move || _ = read(&sender))?;
        Ok(InputQueue { chunks, first: None })
    }

    pub(super) fn take(&mut self) -> io::Result<Arrival> {
        match self.first.take().map_or_else(|| self.chunks.try_recv(), Ok) {
            Ok(chunk) => Ok(Arrival::Lines(chunk?.into())),
            Err(TryRecvError::Empty) => Ok(Arrival::Nothing),
            Err(TryRecvError::Disconnected) => Ok(Arrival::End),
        }
    }

    /// Waits until `take` has lines or the end. A helper thread does that, so that the runtime keeps its clock.
    pub(super) async fn wait(self, world: &World) -> Self {
        world.compute(move || InputQueue { first: self.chunks.recv().ok(), ..self }).await
    }
}

fn read(sender: &SyncSender<Chunk>) -> Option<()> {
    let mut lines = Lines::new(Box::new(io::stdin()));
    loop {
        let chunk = lines.next_chunk();
        let bytes = chunk.as_ref().map_or(0, Vec::len);
        sender.send(chunk).ok().filter(|()| bytes > 0)?;
        // A long line takes several places in the queue, which limits the memory.
        for _ in 1..bytes / CHUNK_BYTES {
            sender.send(Ok(Vec::new())).ok()?;
        }
    }
}
