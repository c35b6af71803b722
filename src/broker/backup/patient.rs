//! Waits for a store that throttles or is away. A broker repeats its work by itself, but a command would lose hours of it.

use bytes::Bytes;
use ringlog_base::SortedSet;
use ringlog_io::{Listing, LocalBoxFuture, ObjectCall, ObjectError, ObjectErrorKind, ObjectStore};
use std::cell::RefCell;
use std::ops::Range;
use std::time::Duration;

/// A call fails when its pauses add up to this time.
pub const PATIENCE: Duration = Duration::from_secs(600);
const FIRST_PAUSE: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(16);

/// Waits for about some time after an error.
type Pause = dyn Fn(Duration, &ObjectError) -> LocalBoxFuture<'static, ()>;

/// Repeats each call that fails without saying anything about its object, after pauses that double.
pub struct Patient {
    store: Box<dyn ObjectStore>,
    pause: Box<Pause>,
    /// The error with which a call has run out of patience. No other call waits after that.
    final_error: RefCell<Option<ObjectError>>,
}

impl Patient {
    #[must_use]
    pub fn new(store: Box<dyn ObjectStore>, pause: Box<Pause>) -> Self {
        Patient { store, pause, final_error: RefCell::default() }
    }

    async fn repeat<T>(
        &self,
        mut call: impl AsyncFnMut() -> Result<T, ObjectError>,
    ) -> Result<T, ObjectError> {
        let mut waited = Duration::ZERO;
        loop {
            self.final_error.borrow().clone().map_or(Ok(()), Err)?;
            let error = match call().await {
                Err(error) if error.kind == ObjectErrorKind::Unavailable => error,
                outcome => return outcome,
            };
            if waited >= PATIENCE {
                self.final_error.replace(Some(error));
            } else {
                let pause = (waited + FIRST_PAUSE).min(PAUSE_MAX);
                (self.pause)(pause, &error).await;
                waited += pause;
            }
        }
    }
}

impl ObjectStore for Patient {
    fn put(&self, name: String, pieces: Vec<Bytes>) -> ObjectCall<'_, ()> {
        Box::pin(self.repeat(async move || self.store.put(name.clone(), pieces.clone()).await))
    }

    fn get(&self, name: String, range: Option<Range<u64>>) -> ObjectCall<'_, Bytes> {
        Box::pin(self.repeat(async move || self.store.get(name.clone(), range.clone()).await))
    }

    fn delete(&self, names: Vec<String>) -> ObjectCall<'_, ()> {
        Box::pin(self.repeat(async move || self.store.delete(names.clone()).await))
    }

    fn list(&self, folder: &'static str) -> Box<dyn Listing + '_> {
        Box::new(Pages { patient: self, folder, pages: None, seen: SortedSet::new() })
    }

    fn limit_uploads(&self, bytes_per_second: u64) {
        self.store.limit_uploads(bytes_per_second);
    }
}

/// A listing can't go on after an error, and has no order. So it begins anew, and passes over the names that it has returned.
struct Pages<'a> {
    patient: &'a Patient,
    folder: &'static str,
    pages: Option<Box<dyn Listing + 'a>>,
    seen: SortedSet<String>,
}

impl Listing for Pages<'_> {
    fn next(&mut self) -> ObjectCall<'_, Vec<(String, u64)>> {
        let patient = self.patient;
        Box::pin(patient.repeat(async move || {
            let mut pages = self.pages.take().unwrap_or_else(|| patient.store.list(self.folder));
            loop {
                let mut page = pages.next().await?;
                let has_ended = page.is_empty();
                page.retain(|(name, _)| self.seen.insert(name.clone()));
                if has_ended || !page.is_empty() {
                    self.pages = Some(pages);
                    return Ok(page);
                }
            }
        }))
    }
}
