//! The client of object stores. The crate `object_store` speaks to the clouds and finds their credentials. It runs on a
//! thread of its own, so that neither TLS nor signatures take a shard's time.
//!
//! Callers may make any number of calls at once. The client runs as many as the link carries.

#[cfg(feature = "cloud")]
mod cloud;
mod link;
mod place;

use bytes::Bytes;
use place::{Names, Place};
use ringlog_io::{Listing, ObjectCall, ObjectError, ObjectStore};
use ringlog_rt::RtWorld;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::{Builder, Handle};

/// What a build without the feature `cloud` tells its operator.
pub const WITHOUT_CLOUD: &str =
    "this build has no clients for s3://, gs:// and az://; build it with `--features cloud`";

/// The threads that read and write the files of a `file://` store, and look up host names.
const BLOCKING_THREADS_MAX: usize = 16;

/// The client of one place in a store. Clones share the thread and its connections.
#[derive(Clone)]
pub struct StoreClient {
    place: Arc<Place>,
    runtime: Handle,
}

impl StoreClient {
    /// Starts the client's thread, which inherits the caller's processors. Sends no request and creates no folder.
    ///
    /// # Errors
    /// The URL or the cloud's environment variables are invalid. The text is for the operator.
    pub fn start(url: &str) -> Result<Self, String> {
        let place =
            Arc::new(Place::open(url).map_err(|why| {
                format!("the object store {url} can't be used: {}", place::describe(&*why))
            })?);
        let failed = |error| format!("the client of the object store can't be started: {error}");
        let mut builder = Builder::new_current_thread();
        builder.enable_all().max_blocking_threads(BLOCKING_THREADS_MAX).thread_name("ringlog-store");
        let runtime = builder.build().map_err(failed)?;
        let client = StoreClient { place, runtime: runtime.handle().clone() };
        let run = move || {
            ringlog_rt::take_turns_with_shards();
            runtime.block_on(std::future::pending())
        };
        ringlog_rt::spawn_helper("ringlog-store", run).map_err(failed)?;
        Ok(client)
    }

    /// A timer for a thread that runs no shard.
    pub fn sleep(&self, time: Duration) -> impl Future<Output = ()> + use<> {
        let _runtime = self.runtime.enter();
        tokio::time::sleep(time)
    }

    /// The store for the tasks of a shard or, with `None`, for a thread that runs no shard.
    #[must_use]
    pub fn store(&self, shard: Option<RtWorld>) -> impl ObjectStore + use<> {
        Caller { client: self.clone(), shard }
    }
}

struct Caller {
    client: StoreClient,
    shard: Option<RtWorld>,
}

impl Caller {
    /// Runs a call on the client's thread.
    fn call<T: Send + 'static>(
        &self,
        call: impl Future<Output = Result<T, ObjectError>> + Send + 'static,
    ) -> ObjectCall<'_, T> {
        let runtime = &self.client.runtime;
        match &self.shard {
            Some(shard) => {
                Box::pin(shard.wait_for_answer(|answer| drop(runtime.spawn(async { answer(call.await) }))))
            }
            None => Box::pin(async { runtime.spawn(call).await.expect("nothing cancels a call") }),
        }
    }
}

impl ObjectStore for Caller {
    fn put(&self, name: String, pieces: Vec<Bytes>) -> ObjectCall<'_, ()> {
        self.call(self.client.place.clone().put(name, pieces))
    }

    fn get(&self, name: String, range: Option<Range<u64>>) -> ObjectCall<'_, Bytes> {
        self.call(self.client.place.clone().get(name, range))
    }

    fn delete(&self, names: Vec<String>) -> ObjectCall<'_, ()> {
        self.call(self.client.place.clone().delete(names))
    }

    fn list(&self, folder: &'static str) -> Box<dyn Listing + '_> {
        Box::new(Pages { caller: self, folder, rest: None })
    }

    fn limit_uploads(&self, bytes_per_second: u64) {
        self.client.place.limit_uploads(bytes_per_second);
    }
}

struct Pages<'a> {
    caller: &'a Caller,
    folder: &'static str,
    /// `None` before the first page.
    rest: Option<Names>,
}

impl Listing for Pages<'_> {
    fn next(&mut self) -> ObjectCall<'_, Vec<(String, u64)>> {
        Box::pin(async {
            let place = self.caller.client.place.clone();
            let (page, rest) = self.caller.call(place.list(self.folder, self.rest.take())).await?;
            self.rest = Some(rest);
            Ok(page)
        })
    }
}
