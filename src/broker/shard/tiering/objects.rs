//! The object store, as this part uses it: requests are counted, and failures are remembered for a diagnosis.

use bytes::Bytes;
use ringlog_backup::Depth;
use ringlog_base::{SortedMap, SortedSet, TopicPartition};
use ringlog_cluster::ObjectId;
use ringlog_io::{Listing, ObjectCall, ObjectError, ObjectErrorKind, ObjectStore};
use ringlog_metrics::ShardMetrics;
use ringlog_metrics::condition::{Condition, StoreWork};
use ringlog_shard_context::node::NodeContext;
use ringlog_tier::contents::with_table;
use ringlog_tier::{Snapshot, names};
use std::cell::RefCell;
use std::ops::{Deref, Range};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

/// A failure is reported for this long beyond the upload interval, unless the same work succeeds before. That is longer
/// than the next small request can hang.
const FAILURE_MEMORY: Duration = Duration::from_secs(50);

pub(super) const ASTRAY: &str = "this broker sees another place than the cluster's; all need the same remote.storage.url, and a folder must be shared and mounted";

pub(super) struct Objects {
    store: Option<Box<dyn ObjectStore>>,
    metrics: Arc<ShardMetrics>,
    failures: RefCell<SortedMap<StoreWork, (Duration, String)>>,
    /// How often each work has failed in a row since this broker's duty for the cluster has begun; `None` without the duty.
    duty: RefCell<Option<SortedMap<StoreWork, u32>>>,
    held_epochs: RefCell<Vec<Weak<u64>>>,
    /// The partitions for which a read of the index has failed since their last audit.
    suspects: RefCell<SortedSet<TopicPartition>>,
}

impl Objects {
    fn new(store: Option<Box<dyn ObjectStore>>, metrics: Arc<ShardMetrics>) -> Self {
        Objects {
            store,
            metrics,
            failures: RefCell::default(),
            duty: RefCell::default(),
            held_epochs: RefCell::default(),
            suspects: RefCell::default(),
        }
    }

    /// Whether this shard saves the metadata and sweeps for the cluster.
    pub(super) fn is_on_duty(&self) -> bool {
        self.duty.borrow().is_some()
    }

    pub(super) fn set_on_duty(&self, is_on_duty: bool) {
        self.duty.replace_with(|duty| is_on_duty.then(|| duty.take().unwrap_or_default()));
    }

    pub(super) fn failures_on_duty(&self, work: StoreWork) -> u32 {
        self.duty.borrow().as_ref().and_then(|it| it.get(&work).copied()).unwrap_or(0)
    }

    pub(super) fn suspect_index(&self, key: TopicPartition) {
        self.suspects.borrow_mut().insert(key);
    }

    pub(super) fn take_suspects(&self) -> SortedSet<TopicPartition> {
        self.suspects.take()
    }

    /// The lowest epoch of `hold_epoch`, or `u64::MAX`.
    pub(super) fn held_epoch(&self) -> u64 {
        self.held_epochs.borrow().iter().find_map(Weak::upgrade).map_or(u64::MAX, |it| *it)
    }

    fn usage(&self) -> Condition {
        let it = &self.metrics;
        let requests =
            [&it.remote_puts_total, &it.remote_gets_total, &it.remote_lists_total, &it.remote_deletes_total];
        Condition::StoreUse {
            local_bytes: it.remote_local_bytes.get(),
            remote_bytes: it.remote_log_bytes.get(),
            lag_ms: it.remote_upload_lag_seconds.get(),
            requests: requests.iter().map(|count| count.get()).sum(),
            errors: it.remote_errors_total.get(),
        }
    }

    async fn count<T>(&self, call: Option<ObjectCall<'_, T>>) -> Result<T, ObjectError> {
        let unset = || ObjectErrorKind::Unavailable.because("this broker has no remote.storage.url");
        call.ok_or_else(unset)?.await.inspect_err(|_| _ = self.metrics.remote_errors_total.add(1))
    }
}

impl ObjectStore for Objects {
    fn put(&self, name: String, pieces: Vec<Bytes>) -> ObjectCall<'_, ()> {
        self.metrics.remote_puts_total.add(1);
        let bytes = pieces.iter().map(|it| it.len() as u64).sum();
        let call = self.count(self.store.as_ref().map(|it| it.put(name, pieces)));
        Box::pin(
            async move { call.await.inspect(|()| _ = self.metrics.remote_uploaded_bytes_total.add(bytes)) },
        )
    }

    fn get(&self, name: String, range: Option<Range<u64>>) -> ObjectCall<'_, Bytes> {
        self.metrics.remote_gets_total.add(1);
        let call = self.count(self.store.as_ref().map(|it| it.get(name, range)));
        Box::pin(async {
            call.await.inspect(|it| _ = self.metrics.remote_downloaded_bytes_total.add(it.len() as u64))
        })
    }

    fn delete(&self, names: Vec<String>) -> ObjectCall<'_, ()> {
        self.metrics.remote_deletes_total.add(names.len() as u64);
        Box::pin(self.count(self.store.as_ref().map(|it| it.delete(names))))
    }

    fn list(&self, folder: &'static str) -> Box<dyn Listing + '_> {
        Box::new(CountedListing {
            objects: self,
            pages: self.store.as_ref().map(|it| it.list(folder)),
            has_begun: false,
        })
    }

    fn limit_uploads(&self, bytes_per_second: u64) {
        self.store.iter().for_each(|it| it.limit_uploads(bytes_per_second));
    }
}

struct CountedListing<'a> {
    objects: &'a Objects,
    pages: Option<Box<dyn Listing + 'a>>,
    has_begun: bool,
}

impl Listing for CountedListing<'_> {
    fn next(&mut self) -> ObjectCall<'_, Vec<(String, u64)>> {
        Box::pin(async {
            let page = self.objects.count(self.pages.as_mut().map(|it| it.next())).await;
            // The end of a listing is known without a request.
            let is_end =
                std::mem::replace(&mut self.has_begun, true) && page.as_ref().is_ok_and(Vec::is_empty);
            self.objects.metrics.remote_lists_total.add(u64::from(!is_end));
            page
        })
    }
}

/// The shard's context, together with the store, which no other part can reach.
pub(crate) struct TierContext {
    node: Rc<NodeContext>,
    objects: Objects,
}

impl Deref for TierContext {
    type Target = NodeContext;

    fn deref(&self) -> &NodeContext {
        &self.node
    }
}

impl TierContext {
    pub(super) fn new(node: &Rc<NodeContext>, store: Option<Box<dyn ObjectStore>>) -> Rc<Self> {
        Rc::new(TierContext { node: node.clone(), objects: Objects::new(store, node.metrics().clone()) })
    }

    /// The names of `Snapshot::DEFAULTS`, each with its value in this broker's configuration.
    pub(super) fn retention_defaults(&self) -> [(String, String); Snapshot::DEFAULTS.len()] {
        Snapshot::DEFAULTS.map(|name| (name.to_owned(), self.conf().layers.value(name).0.to_owned()))
    }

    pub(super) fn objects(&self) -> &Objects {
        &self.objects
    }

    /// How a leader probes a block whose records it still has. Only a folder keeps no checksums of its own, and a download
    /// from a cloud may cost more than a month of storage.
    pub(super) fn leaders_depth(&self) -> Depth {
        if self.conf().remote.is_folder() { Depth::AllBytes } else { Depth::LastByte }
    }

    /// Whether this broker sees the cluster's claim. No other broker can read what it writes to another place, such as an
    /// empty mount point.
    pub(super) async fn find_claim(&self) -> Result<bool, ObjectError> {
        let Some(claim) = self.view().read().tier().status().claim else { return Ok(false) };
        let found = self.objects().get(names::claim(claim), None).await;
        found.map(|_| true).or_else(|error| if error.is_loss() { Ok(false) } else { Err(error) })
    }

    pub(super) async fn check_claim(&self) -> Result<(), String> {
        self.find_claim().await?.then_some(()).ok_or_else(|| ASTRAY.to_owned())
    }

    /// Writes an object under a new name.
    pub(super) async fn put_object(&self, blobs: Vec<Bytes>) -> Result<ObjectId, ObjectError> {
        let id = ObjectId { epoch: self.view().read().tier().status().epoch, random: self.world().random() };
        self.objects().put(names::object(id), with_table(id, blobs)).await.map(|()| id)
    }

    /// Objects that are written from now on can be committed until the result is dropped, however long the upload takes.
    pub(super) fn hold_epoch(&self) -> Rc<u64> {
        let (epoch, mut held) =
            (Rc::new(self.view().read().tier().status().epoch), self.objects().held_epochs.borrow_mut());
        held.retain(|it| it.strong_count() > 0);
        held.push(Rc::downgrade(&epoch));
        epoch
    }

    /// Notes how an attempt has ended.
    pub(super) fn note_store_work(&self, work: StoreWork, failure: Option<String>) {
        if let Some(count) = self.objects().duty.borrow_mut().as_mut().map(|it| it.entry(work).or_default()) {
            *count = if failure.is_some() { count.saturating_add(1) } else { 0 };
        }
        let mut failures = self.objects().failures.borrow_mut();
        let Some(why) = failure else { return drop(failures.remove(&work)) };
        if let Some(suppressed) = self.may_log("object store") {
            tracing::warn!(
                ?work,
                why,
                suppressed,
                "work with the object store has failed, and is tried again"
            );
        }
        failures.insert(work, (self.world().mono(), why));
    }

    pub(super) fn store_conditions(&self) -> Vec<Condition> {
        let since = self.world().mono().saturating_sub(FAILURE_MEMORY + self.conf().remote.upload_interval);
        let failures = self.objects().failures.borrow();
        let recent = failures.iter().filter(|(_, (at, _))| *at >= since);
        recent
            .map(|(work, (_, why))| Condition::StoreFails { work: *work, why: why.clone() })
            .chain(self.view().read().tier().is_used().then(|| self.objects().usage()))
            .collect()
    }
}
