//! A simulated object store. It does all that `ringlog_io::ObjectStore` allows: calls are slow, fail, lose their answers, and
//! take effect after they have failed or their caller has crashed. Some reads return wrong bytes. The link to the store
//! can be narrow, and single brokers can lose their access.

use crate::exec::{Exec, TaskGroup};
use bytes::Bytes;
use ringlog_base::SortedMap;
use ringlog_io::{Listing, ObjectCall, ObjectError, ObjectErrorKind, ObjectStore};
use ringlog_tier::{Manifest, names};
use std::cell::{Cell, RefCell, RefMut};
use std::ops::{Bound, Range};
use std::rc::Rc;
use std::time::Duration;

pub(crate) type Objects = SortedMap<String, Bytes>;

/// The store's tasks belong to no process, so they outlive their callers.
const STORE: TaskGroup = TaskGroup(0);
/// Short pages let objects come and go during a listing.
const PAGE_NAMES: usize = 100;
/// The longest delay of a call that succeeds, and of the effect of one that has failed. The second is more than a sweep waits
/// for an upload.
const SLOW_US: u64 = 4_000_000;
const LATE_US: u64 = 16_000_000;

/// Transfers share a link in pieces of this size.
const PIECE_BYTES: usize = 16 << 10;

/// One direction of a link.
#[derive(Default)]
struct Link {
    bytes_per_second: Cell<Option<u64>>,
    free_at: Cell<Duration>,
    bytes: Cell<u64>,
}

impl Link {
    async fn carry(&self, exec: &Exec, bytes: usize) {
        for piece in (0..bytes).step_by(PIECE_BYTES).map(|at| PIECE_BYTES.min(bytes - at) as u64) {
            self.bytes.update(|count| count + piece);
            let micros = self.bytes_per_second.get().map_or(0, |rate| piece * 1_000_000 / rate);
            if micros > 0 {
                self.free_at.update(|at| at.max(exec.now()) + Duration::from_micros(micros));
                exec.sleep(self.free_at.get().saturating_sub(exec.now())).await;
            }
        }
    }
}

/// What a client may do. Each level includes those before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, PartialOrd)]
pub(crate) enum Access {
    Nothing,
    Read,
    Write,
    #[default]
    Delete,
}

#[derive(Default)]
struct State {
    up: Link,
    down: Link,
    objects: RefCell<SortedMap<String, Bytes>>,
    /// The first content of each name that was ever sent, also if the call has failed or the object is deleted.
    sent: RefCell<Objects>,
    fault_percent: Cell<u64>,
    away_until: Cell<Duration>,
    read_delay: Cell<Duration>,
    /// The writes and deletions that have yet to take effect.
    pending: Cell<u32>,
    /// How much later the next write of a manifest is answered.
    manifest_delay: Cell<Option<Duration>>,
}

#[derive(Clone)]
pub(crate) struct Bucket {
    exec: Exec,
    state: Rc<State>,
    is_direct: bool,
    /// The calls of this client that could change the store.
    changes: Rc<Cell<u64>>,
    access: Rc<Cell<Access>>,
    upload_limit: Rc<Link>,
}

/// What becomes of a call.
struct Fate {
    /// When the call takes effect, if it does.
    effect: Option<Duration>,
    answer: Duration,
    fails: bool,
}

impl Bucket {
    pub(crate) fn new(exec: &Exec) -> Self {
        let (state, changes, access, upload_limit) = Default::default();
        Bucket { exec: exec.clone(), state, is_direct: false, changes, access, upload_limit }
    }

    /// The client of one broker, with its own access and its own limit for uploads.
    pub(crate) fn for_broker(&self) -> Self {
        Bucket { access: Rc::default(), upload_limit: Rc::default(), ..self.clone() }
    }

    pub(crate) fn set_access(&self, access: Access) {
        self.access.set(access);
    }

    /// All clients share the bandwidth of each direction.
    pub(crate) fn set_bandwidth(&self, bytes_per_second: Option<u64>) {
        [&self.state.up, &self.state.down].iter().for_each(|it| it.bytes_per_second.set(bytes_per_second));
    }

    /// The bytes that have crossed the link in both directions.
    pub(crate) fn carried_bytes(&self) -> u64 {
        self.state.up.bytes.get() + self.state.down.bytes.get()
    }

    async fn check_access(&self, needed: Access) -> Result<(), ObjectError> {
        if self.access.get() >= needed {
            return Ok(());
        }
        self.exec.sleep(self.exec.micros(100, 1_000_000)).await;
        Err(ObjectErrorKind::Denied.because("this broker is cut off"))
    }

    /// Another client of the same store, which counts its own changes.
    pub(crate) fn client(&self) -> Self {
        Bucket { changes: Rc::default(), is_direct: false, ..self.clone() }
    }

    /// A client for checks. Its reads take no time and never fail.
    pub(crate) fn direct(&self) -> Self {
        Bucket { is_direct: true, ..self.client() }
    }

    /// Another store, which has these objects.
    pub(crate) fn another(&self, objects: Objects) -> Self {
        let other = Bucket::new(&self.exec);
        *other.objects() = objects;
        other
    }

    pub(crate) fn objects(&self) -> RefMut<'_, Objects> {
        self.state.objects.borrow_mut()
    }

    /// The size of all data objects that were ever sent.
    pub(crate) fn sent_data_bytes(&self) -> usize {
        self.state
            .sent
            .borrow()
            .iter()
            .filter(|(name, _)| name.starts_with(names::DATA))
            .map(|it| it.1.len())
            .sum()
    }

    pub(crate) fn changes(&self) -> u64 {
        self.changes.get()
    }

    pub(crate) fn set_fault_percent(&self, percent: u64) {
        self.state.fault_percent.set(percent);
    }

    pub(crate) fn delay_reads(&self, time: Duration) {
        self.state.read_delay.set(time);
    }

    pub(crate) fn go_away(&self, time: Duration) {
        tracing::info!(at = ?self.exec.now(), ?time, "the store goes away");
        self.state.away_until.set(self.exec.now() + time);
    }

    /// Delays the answer to the next write of a manifest, which is an upload's last step before its commit. Returns when
    /// that write has begun.
    pub(crate) async fn delay_manifest(&self, time: Duration) {
        self.state.manifest_delay.set(Some(time));
        while self.state.manifest_delay.get().is_some() {
            self.exec.sleep(Duration::from_millis(10)).await;
        }
    }

    /// Whether the store has no pending calls.
    pub(crate) fn is_settled(&self) -> bool {
        self.state.pending.get() == 0
    }

    fn has_fault(&self) -> bool {
        !self.is_direct && self.exec.chance(self.state.fault_percent.get())
    }

    fn draw_fate(&self) -> Fate {
        let exec = &self.exec;
        let (there, back) = (exec.micros(100, 15_000), exec.micros(100, 15_000));
        let usual = Fate { effect: Some(there), answer: there + back, fails: false };
        if exec.now() < self.state.away_until.get() {
            return Fate { effect: None, answer: exec.micros(100, 1_000_000), fails: true };
        }
        if !self.has_fault() {
            return usual;
        }
        let slow = exec.micros(0, SLOW_US);
        match exec.below(8) {
            0 | 1 => Fate { effect: None, fails: true, ..usual },
            2 | 3 => Fate { fails: true, ..usual },
            4 | 5 => Fate { effect: Some(exec.micros(0, LATE_US)), fails: true, ..usual },
            6 => Fate { effect: Some(slow), answer: slow + back, ..usual },
            _ => Fate { answer: usual.answer + slow, ..usual },
        }
    }

    /// `apply` is told whether the caller gets an error.
    async fn change(&self, apply: impl FnOnce(&Bucket, bool) + 'static) -> Result<(), ObjectError> {
        let (fate, this) = (self.draw_fate(), self.clone());
        self.changes.update(|count| count + 1);
        let is_applied = Rc::new(Cell::new(false));
        if let Some(delay) = fate.effect {
            let is_applied = is_applied.clone();
            self.state.pending.update(|count| count + 1);
            self.exec.spawn(STORE, async move {
                this.exec.sleep(delay).await;
                apply(&this, fate.fails);
                is_applied.set(true);
                this.state.pending.update(|count| count - 1);
            });
        }
        self.exec.sleep(fate.answer).await;
        if fate.fails || !is_applied.get() { Err(failure()) } else { Ok(()) }
    }

    async fn read<T>(&self, look: impl FnOnce(&SortedMap<String, Bytes>) -> T) -> Result<T, ObjectError> {
        if self.is_direct {
            return Ok(look(&self.state.objects.borrow()));
        }
        self.check_access(Access::Read).await?;
        let fate = self.draw_fate();
        let there = fate.effect.unwrap_or_default().min(fate.answer);
        self.exec.sleep(there + self.state.read_delay.get()).await;
        let found = look(&self.state.objects.borrow());
        self.exec.sleep(fate.answer.saturating_sub(there)).await;
        if fate.fails { Err(failure()) } else { Ok(found) }
    }
}

fn failure() -> ObjectError {
    ObjectErrorKind::Unavailable.because("a simulated fault")
}

impl ObjectStore for Bucket {
    fn put(&self, name: String, pieces: Vec<Bytes>) -> ObjectCall<'_, ()> {
        let bytes = Bytes::from(pieces.concat());
        let first = self.state.sent.borrow_mut().entry(name.clone()).or_insert(bytes.clone()).clone();
        let is_erasure =
            || first.len() == bytes.len() && first.iter().zip(&bytes).all(|(was, is)| was == is || *is == 0);
        assert!(first == bytes || is_erasure(), "{name} is written with two contents");
        let delay = Manifest::decode(bytes.clone()).ok().and_then(|_| self.state.manifest_delay.take());
        Box::pin(async move {
            self.check_access(Access::Write).await?;
            self.upload_limit.carry(&self.exec, bytes.len()).await;
            self.state.up.carry(&self.exec, bytes.len()).await;
            self.change(|this, _| drop(this.state.objects.borrow_mut().insert(name, bytes))).await?;
            if let Some(delay) = delay {
                self.exec.sleep(delay).await;
            }
            Ok(())
        })
    }

    fn get(&self, name: String, range: Option<Range<u64>>) -> ObjectCall<'_, Bytes> {
        Box::pin(async move {
            let object = self.read(|all| all.get(&name).cloned()).await?;
            let object = object.ok_or_else(|| ObjectErrorKind::NotFound.because(name))?;
            let range = range.map_or(0..object.len(), |it| it.start as usize..it.end as usize);
            let mut bytes = object[range].to_vec();
            self.state.down.carry(&self.exec, if self.is_direct { 0 } else { bytes.len() }).await;
            if self.has_fault() && self.exec.chance(25) {
                let at = self.exec.below(bytes.len() as u64) as usize;
                if self.exec.chance(80) { bytes[at] ^= 1 << self.exec.below(8) } else { bytes.truncate(at) }
            }
            Ok(bytes.into())
        })
    }

    fn delete(&self, names: Vec<String>) -> ObjectCall<'_, ()> {
        let needed = if names.is_empty() { Access::Nothing } else { Access::Delete };
        let change = self.change(move |this, fails| {
            // A deletion of several objects can fail for some of them.
            for name in names.iter().filter(|_| !fails || this.exec.chance(70)) {
                this.state.objects.borrow_mut().remove(name);
            }
        });
        Box::pin(async move {
            self.check_access(needed).await?;
            change.await
        })
    }

    fn limit_uploads(&self, bytes_per_second: u64) {
        self.upload_limit.bytes_per_second.set(Some(bytes_per_second));
    }

    fn list(&self, folder: &'static str) -> Box<dyn Listing + '_> {
        Box::new(Pages { bucket: self, folder, after: Some(format!("{folder}/")) })
    }
}

struct Pages<'a> {
    bucket: &'a Bucket,
    folder: &'static str,
    /// `None` after the last page.
    after: Option<String>,
}

impl Listing for Pages<'_> {
    fn next(&mut self) -> ObjectCall<'_, Vec<(String, u64)>> {
        Box::pin(async {
            let Some(after) = self.after.take() else { return Ok(Vec::new()) };
            let look = |all: &SortedMap<String, Bytes>| {
                let later = all.range((Bound::Excluded(after), Bound::Unbounded));
                let own = later.take_while(|(name, _)| name.starts_with(self.folder)).take(PAGE_NAMES);
                own.map(|(name, bytes)| (name.clone(), bytes.len() as u64)).collect::<Vec<_>>()
            };
            let page = self.bucket.read(look).await?;
            self.after = page.get(PAGE_NAMES - 1).map(|(name, _)| name.clone());
            Ok(page)
        })
    }
}
