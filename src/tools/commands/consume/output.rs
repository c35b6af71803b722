//! Prints fetched records, and tracks the offsets to commit.

use super::Consume;
use super::held::Held;
use super::schemas::Schemas;
use crate::offsets::Place;
use ringlog_admin::AbortedTransactions;
use ringlog_admin::consumer::Found;
use ringlog_base::SortedMap;
use ringlog_client::ClientError;
use ringlog_lines::{ExactFilter, Printing, RecordFormat};
use ringlog_wire::batch::RecordView;
use std::io::{ErrorKind, Write as _};
use std::ops::Range;

/// The result of a fetch for one partition.
pub(super) struct Fetched {
    pub(super) place: Place,
    /// The offsets that are to be printed.
    pub(super) offsets: Range<i64>,
    pub(super) found: Result<Found, ClientError>,
}

pub(super) struct Output<'a> {
    format: RecordFormat,
    filter: ExactFilter,
    /// Only for a group that reads a range of time.
    held: Option<Held>,
    schemas: Schemas<'a>,
    /// The number of records that may still be printed. It is 0 once standard output is closed.
    left: u64,
    /// `left` at the last `take_has_printed`.
    left_before: u64,
    /// For each partition, the offset after the last printed record, if that offset hasn't been committed yet.
    uncommitted: SortedMap<Place, i64>,
}

impl<'a> Output<'a> {
    pub(super) fn new(flags: &Consume, schemas: Schemas<'a>, times: Option<Range<i64>>) -> Self {
        let (format, left) =
            (flags.format.format(flags.registry.brokers.json), flags.count.unwrap_or(u64::MAX));
        let headers = flags.headers.iter().map(|it| (it.name.clone(), it.value.clone())).collect();
        let (held, times) = if flags.group.is_some() { (times.map(Held::new), None) } else { (None, times) };
        Output {
            format,
            filter: ExactFilter { key: flags.key.clone(), headers, times },
            held,
            schemas,
            left,
            left_before: left,
            uncommitted: SortedMap::new(),
        }
    }

    pub(super) fn wants_more(&self) -> bool {
        self.left > 0
    }

    /// Whether a record was printed since the last call.
    pub(super) fn take_has_printed(&mut self) -> bool {
        std::mem::replace(&mut self.left_before, self.left) != self.left
    }

    pub(super) fn set_uncommitted(&mut self, place: &Place, offset: i64) {
        self.uncommitted.insert(place.clone(), offset);
    }

    pub(super) fn take_uncommitted(&mut self) -> SortedMap<Place, i64> {
        std::mem::take(&mut self.uncommitted)
    }

    /// Reading begins anew, at the committed offsets.
    pub(super) fn begin_assignment(&mut self) {
        self.held.iter_mut().for_each(|it| it.stops.clear());
    }

    /// Fails if a group has left out wanted records of its range of time.
    pub(super) fn check_range(&self) -> Result<(), ClientError> {
        match self.held.as_ref().and_then(|it| it.missed.clone()) {
            Some(why) if self.wants_more() => Err(ClientError::Missing { what: "records", why }),
            _ => Ok(()),
        }
    }

    pub(super) fn print_all(&mut self, fetched: Vec<Fetched>) -> Result<(), ClientError> {
        for Fetched { place, mut offsets, found } in fetched {
            match found? {
                Found::Batches(bytes, aborted) => {
                    if let Some(held) = &mut self.held {
                        let end =
                            held.end(&place, &offsets, &bytes, AbortedTransactions::of_response(&aborted));
                        offsets.end = end.map_err(|why| unreadable(&place, &why))?;
                    }
                    self.print_batches(&place, offsets, &bytes, AbortedTransactions::of_response(&aborted))?;
                }
                Found::Deleted(next) | Found::End(next) => {
                    let (topic, partition) = place;
                    eprintln!(
                        "ringlog: {topic}-{partition}: records were removed; continuing at offset {next}"
                    );
                }
            }
            if !self.wants_more() {
                break;
            }
        }
        Ok(())
    }

    fn print_batches(
        &mut self,
        place: &Place,
        offsets: Range<i64>,
        bytes: &[u8],
        mut aborted: AbortedTransactions,
    ) -> Result<(), ClientError> {
        let Output { format, filter, schemas, left, .. } = self;
        let (topic, partition, has_registry) = (place.0.as_str(), place.1, schemas.has_registry());
        let mut decode = |record: &RecordView<'_>| schemas.read((topic, partition), record, format);
        let mut is_open = Ok(true);
        let printing = Printing {
            format,
            place: (topic, partition),
            offsets,
            filter,
            left,
            decoder: if has_registry { Some(&mut decode) } else { None },
            print: &mut |piece| {
                is_open = print(piece);
                is_open == Ok(true)
            },
        };
        let next = printing.run(bytes, &mut aborted).map_err(|why| unreadable(place, &why));
        if is_open? {
            self.set_uncommitted(place, next?);
        } else {
            self.left = 0;
        }
        Ok(())
    }
}

fn unreadable((topic, partition): &Place, why: &str) -> ClientError {
    ClientError::Missing { what: "records", why: format!("{topic}-{partition}: {why}; --from can skip it") }
}

/// Writes to standard output. Returns false if its reader is gone, as with `ringlog consume | head`.
pub(crate) fn print(bytes: &[u8]) -> Result<bool, ClientError> {
    let mut out = std::io::stdout().lock();
    match out.write_all(bytes).and_then(|()| out.flush()) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(false),
        Err(error) => Err(ClientError::Missing { what: "standard output", why: error.to_string() }),
    }
}
