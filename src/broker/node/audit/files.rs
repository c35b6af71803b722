//! The files of the audit log, in the folder `audit` of a data directory.
//!
//! A stream's files are named `STREAM-TIME.jsonl`, with the time of their first line in ms. The file `open` has the lines of
//! the changes that have begun and not ended, followed by zeros.

use ringlog_audit::{Page, Stream};
use ringlog_base::SortedMap;
use ringlog_base::limits::BLOCK_BYTES;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

const FOLDER: &str = "audit";
const OPEN_FILE: &str = "open";
/// A stream's space is divided among this many files, and the oldest is deleted as a whole.
const FILES_MAX: usize = 8;
/// This is larger than any line.
const PAGE_BYTES: usize = 1 << 20;

/// A stream's name, and its quarters of the space.
fn describe(stream: Stream) -> (&'static str, u64) {
    match stream {
        Stream::Changes => ("changes", 2),
        Stream::Routine => ("routine", 1),
        Stream::Refusals => ("refusals", 1),
    }
}

pub(super) struct AuditFiles {
    /// One in each data directory. Lines go to the first.
    folders: Vec<PathBuf>,
    bytes_max: u64,
    /// The newest file of each stream, and its size.
    newest: SortedMap<Stream, (File, u64)>,
    open: Option<File>,
}

fn open_in(folder: &Path, name: &str, options: &mut OpenOptions) -> io::Result<File> {
    if !folder.exists() {
        // A directory that has vanished must not be created again on its mount point.
        fs::DirBuilder::new().create(folder)?;
        File::open(folder.join(".."))?.sync_all()?;
    }
    let file = options.read(true).create(true).mode(0o640).open(folder.join(name))?;
    File::open(folder)?.sync_all()?;
    Ok(file)
}

/// The streams' files in a folder, by their names.
fn list(folder: &Path) -> SortedMap<String, PathBuf> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let named = entries.filter_map(|it| Some((it.file_name().into_string().ok()?, it.path())));
    named.filter(|(name, _)| name.ends_with(".jsonl")).collect()
}

impl AuditFiles {
    pub(super) fn new(dirs: &[PathBuf], bytes_max: u64) -> Self {
        let folders = dirs.iter().map(|dir| dir.join(FOLDER)).collect();
        AuditFiles { folders, bytes_max, newest: SortedMap::new(), open: None }
    }

    /// Lets the next attempt open its files again, in the next directory.
    pub(super) fn note_failure(&mut self) {
        self.folders.rotate_left(1);
        (self.newest, self.open) = (SortedMap::new(), None);
    }

    /// Appends lines durably.
    pub(super) fn append(&mut self, stream: Stream, lines: &[String], now_ms: u64) -> io::Result<()> {
        let (prefix, quarters) = describe(stream);
        let file_bytes = self.bytes_max / 4 * quarters / FILES_MAX as u64;
        let mut lines = lines.iter().peekable();
        while lines.peek().is_some() {
            let (mut file, size) = match self.newest.remove(&stream) {
                Some((file, size)) if size < file_bytes => (file, size),
                _ => self.next_file(prefix, file_bytes, now_ms)?,
            };
            let mut text = String::new();
            while let Some(line) =
                lines.next_if(|_| text.is_empty() || size + (text.len() as u64) < file_bytes)
            {
                text += line;
            }
            file.write_all(text.as_bytes())?;
            file.sync_data()?;
            self.newest.insert(stream, (file, size + text.len() as u64));
        }
        Ok(())
    }

    /// Opens the stream's newest file if it has room, and otherwise a new one.
    fn next_file(&self, prefix: &str, file_bytes: u64, now_ms: u64) -> io::Result<(File, u64)> {
        let mut files = list(&self.folders[0]);
        files.retain(|name, _| name.starts_with(prefix));
        let last = files.last_key_value();
        let name = match last {
            Some((name, path)) if fs::metadata(path)?.len() < file_bytes => name.clone(),
            _ => {
                // The names must rise even if the clock doesn't.
                let last_ms = last
                    .and_then(|(name, _)| name.get(prefix.len() + 1..name.len() - 6)?.parse::<u64>().ok());
                for path in files.values().rev().skip(FILES_MAX - 1) {
                    fs::remove_file(path)?;
                    tracing::info!(file = %path.display(), "deleted the oldest file of the audit log");
                }
                format!("{prefix}-{:013}.jsonl", now_ms.max(last_ms.map_or(0, |ms| ms.saturating_add(1))))
            }
        };
        let mut file = open_in(&self.folders[0], &name, OpenOptions::new().append(true))?;
        let (size, mut last) = (file.metadata()?.len(), [b'\n']);
        file.read_at(&mut last, size.saturating_sub(1))?;
        // A crash or a full disk may have left half a line.
        if last != [b'\n'] {
            file.write_all(b"\n")?;
        }
        Ok((file, size))
    }

    /// Replaces the lines of the open changes.
    pub(super) fn set_open(&mut self, text: &str, flushes: bool) -> io::Result<()> {
        let file = match self.open.take() {
            Some(file) => file,
            None => open_in(&self.folders[0], OPEN_FILE, OpenOptions::new().write(true))?,
        };
        // A flush is much faster if the file keeps its size and its blocks.
        let mut bytes = text.as_bytes().to_vec();
        bytes.resize((text.len() + 1).next_multiple_of(BLOCK_BYTES), 0);
        file.write_all_at(&bytes, 0)?;
        if file.metadata()?.len() > bytes.len() as u64 {
            file.set_len(bytes.len() as u64)?;
        }
        flushes.then(|| file.sync_data()).transpose()?;
        self.open = Some(file);
        Ok(())
    }

    /// Moves the changes that an earlier process has left open into their stream.
    pub(super) fn close_earlier(&mut self, now_ms: u64) -> io::Result<()> {
        for path in Vec::from_iter(self.folders.iter().map(|it| it.join(OPEN_FILE))) {
            let text = fs::read(&path).unwrap_or_default();
            let text = String::from_utf8_lossy(&text);
            let lines =
                Vec::from_iter(text.split_inclusive('\n').filter(|it| it.ends_with('\n')).map(str::to_owned));
            if !lines.is_empty() {
                self.append(Stream::Changes, &lines, now_ms)?;
                File::create(&path)?.sync_data()?;
            }
        }
        Ok(())
    }

    /// A cursor is a file's name and a position in it.
    pub(super) fn read(&self, cursor: &str, since_ms: i64) -> Page {
        let (from, position) =
            cursor.rsplit_once(':').map_or(("", 0), |it| (it.0, it.1.parse().unwrap_or(0)));
        let files: SortedMap<_, _> = self.folders.iter().flat_map(|it| list(it)).collect();
        for (name, path) in files.iter().filter(|(name, _)| name.as_str() >= from) {
            let (position, mut bytes) = (if name == from { position } else { 0 }, vec![0; PAGE_BYTES]);
            let read =
                File::open(path).and_then(|file| match file.metadata()?.mtime() < since_ms / 1000 - 1 {
                    true => Ok(0),
                    false => file.read_at(&mut bytes, position),
                });
            let count = read.map_err(|error| format!("{} can't be read: {error}", path.display()))?;
            if count > 0 {
                bytes.truncate(bytes[..count].iter().rposition(|it| *it == b'\n').map_or(count, |at| at + 1));
                let next = format!("{name}:{}", position + bytes.len() as u64);
                return Ok((bytes, Some(next)));
            }
        }
        Ok((Vec::new(), None))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_all(files: &AuditFiles) -> String {
        let (mut text, mut cursor) = (Vec::new(), Some(String::new()));
        while let Some(at) = cursor {
            let (lines, next) = files.read(&at, 0).unwrap();
            (text, cursor) = ([text, lines].concat(), next);
        }
        String::from_utf8(text).unwrap()
    }

    #[test]
    fn a_flood_stays_within_its_share_and_an_open_change_outlasts_a_crash() {
        let dir = [std::env::temp_dir().join(format!("ringlog-audit-{}", std::process::id()))];
        fs::create_dir_all(&dir[0]).unwrap();
        let mut files = AuditFiles::new(&dir, 64_000);
        files.append(Stream::Changes, &["change\n".to_owned()], 1).unwrap();
        files.append(Stream::Refusals, &vec![format!("{:99}\n", "refusal"); 1000], 1).unwrap();
        files.set_open(&"ended\n".repeat(1000), true).unwrap();
        files.set_open("open\nhalf", true).unwrap();
        files.newest.get_mut(&Stream::Changes).unwrap().0.write_all(b"torn").unwrap();

        let mut files = AuditFiles::new(&dir, 64_000);
        (0..2).for_each(|_| files.close_earlier(2).unwrap());
        let text = read_all(&files);
        assert!(text.starts_with("change\ntorn\nopen\nrefusal"), "{}", &text[..40]);
        assert!((14_000..16_100).contains(&text.len()), "{}", text.len());
        fs::remove_dir_all(&dir[0]).unwrap();
    }
}
