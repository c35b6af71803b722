//! The calls to `object_store`. They run on the client's thread.
#![expect(clippy::disallowed_methods, reason = "no shard runs on the client's threads")]

use crate::link::{Gate, Pacer, patience};
use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{Error, GetOptions, GetResultPayload, ObjectMeta, ObjectStore, ObjectStoreExt};
use ringlog_io::{ObjectError, ObjectErrorKind};
use ringlog_tier::names::CLUSTER;
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, FileExt, PermissionsExt};
use std::path::{Component, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The number of names in a page of a listing, as in Amazon S3.
const PAGE_NAMES: usize = 1000;
/// An unfinished file of this age belongs to a process that has ended.
const UNFINISHED_AGE: Duration = Duration::from_secs(600);
/// A message is cut to this length, because a store may answer with a whole web page.
const MESSAGE_CHARS_MAX: usize = 600;

pub(crate) type Names = BoxStream<'static, Result<ObjectMeta, Error>>;

pub(crate) struct Place {
    store: Box<dyn ObjectStore>,
    prefix: Path,
    /// The folder of a `file://` store.
    folder: Option<PathBuf>,
    #[cfg(feature = "cloud")]
    s3: Option<crate::cloud::S3Writer>,
    uploads: Gate,
    downloads: Gate,
    pacer: Arc<Pacer>,
}

impl Place {
    pub(crate) fn open(url: &str) -> Result<Self, Box<dyn std::error::Error>> {
        let (scheme, rest) = url.split_once("://").ok_or("it isn't a URL")?;
        let (uploads, downloads, pacer) = (Gate::new(), Gate::new(), Arc::new(Pacer::new()));
        if scheme == "file" {
            let folder = without_parents(&std::path::absolute(rest)?);
            ringlog_rt::restrict_new_files();
            let store = Box::new(LocalFileSystem::new().with_fsync(true));
            return Ok(Place {
                store,
                prefix: Path::from_absolute_path(&folder)?,
                folder: Some(folder),
                #[cfg(feature = "cloud")]
                s3: None,
                uploads,
                downloads,
                pacer,
            });
        }
        cfg_select! {
            feature = "cloud" => {
                let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
                let store = crate::cloud::open(scheme, bucket, &pacer, false)?;
                let s3 = (scheme == "s3").then(|| crate::cloud::S3Writer::new(bucket, &pacer));
                Ok(Place { store, prefix: Path::parse(prefix)?, folder: None, s3, uploads, downloads, pacer })
            }
            _ => { Err(crate::WITHOUT_CLOUD.into()) }
        }
    }

    fn path(&self, name: &str) -> Path {
        self.prefix.parts().chain(name.split('/').map(Into::into)).collect()
    }

    pub(crate) fn limit_uploads(&self, bytes_per_second: u64) {
        self.pacer.set_limit(bytes_per_second);
    }

    /// Gives a step in a folder a time limit, because a shared file system can hang. HTTP requests have their own limits.
    async fn watched<T>(&self, bytes: usize, step: impl Future<Output = T>) -> Result<T, ObjectError> {
        if self.folder.is_none() {
            return Ok(step.await);
        }
        let late =
            |_| ObjectErrorKind::Unavailable.because(format!("no answer within {:?}", patience(bytes)));
        tokio::time::timeout(patience(bytes), step).await.map_err(late)
    }

    pub(crate) async fn put(self: Arc<Self>, name: String, pieces: Vec<Bytes>) -> Result<(), ObjectError> {
        let bytes = pieces.iter().map(Bytes::len).sum();
        let call = async {
            // A file is written in one step, so the limit delays that step.
            let mut unpaced = if self.folder.is_some() { bytes } else { 0 };
            while unpaced > 0 {
                unpaced -= self.pacer.admit(unpaced).await;
            }
            self.watched(bytes, self.write(&name, pieces)).await?
        };
        // The backup and all disks wait for a snapshot, so even a large snapshot passes the line.
        if name.starts_with(CLUSTER) { call.await } else { self.uploads.pass(bytes, call).await }
    }

    async fn write(&self, name: &str, pieces: Vec<Bytes>) -> Result<(), ObjectError> {
        if let Some(folder) = self.folder.clone() {
            let part = name.split_once('/').map(|(part, _)| folder.join(part));
            let created = tokio::task::spawn_blocking(move || {
                create_private(&folder).map(|()| part.iter().for_each(|it| close_to_others(it)))
            })
            .await
            .expect("nothing cancels it");
            created.map_err(|error| {
                ObjectErrorKind::Unavailable.because(format!("its folder can't be created: {error}"))
            })?;
        }
        let (path, payload) = (self.path(name), pieces.into_iter().collect());
        #[cfg(feature = "cloud")]
        if let Some(s3) = &self.s3 {
            return s3.put(&*self.store, &path, payload).await.map_err(classify);
        }
        self.store.put(&path, payload).await.map(drop).map_err(classify)
    }

    pub(crate) async fn get(
        self: Arc<Self>,
        name: String,
        range: Option<Range<u64>>,
    ) -> Result<Bytes, ObjectError> {
        let wanted = range.as_ref().map_or(0, |range| usize::try_from(range.end - range.start).unwrap_or(0));
        self.downloads
            .pass(wanted, async { self.watched(wanted, self.read(name, range, wanted)).await? })
            .await
    }

    async fn read(
        &self,
        name: String,
        range: Option<Range<u64>>,
        wanted: usize,
    ) -> Result<Bytes, ObjectError> {
        let (path, end) = (self.path(&name), range.as_ref().map_or(0, |range| range.end));
        let options = GetOptions { range: range.map(Into::into), ..GetOptions::default() };
        let result = match self.store.get_opts(&path, options).await {
            Err(error)
                if may_be_bad_range(&error) && self.store.head(&path).await.is_ok_and(|it| it.size < end) =>
            {
                return Err(ObjectErrorKind::Damaged.because(format!("{name} has fewer than {end} bytes")));
            }
            outcome => outcome.map_err(classify)?,
        };
        let mut chunks = match result.payload {
            GetResultPayload::Stream(chunks) => chunks,
            GetResultPayload::File(file, _) => return read_file(file, result.range).await,
        };
        // A chunk is a slice of the connection's buffer, which a cache must not keep.
        let mut bytes = Vec::with_capacity(wanted);
        while let Some(chunk) = chunks.try_next().await.map_err(classify)? {
            bytes.extend_from_slice(&chunk);
            if wanted > 0 && bytes.len() > wanted {
                return Err(ObjectErrorKind::Unavailable.because("it has sent more than the requested range"));
            }
        }
        Ok(bytes.into())
    }

    pub(crate) async fn delete(self: Arc<Self>, names: Vec<String>) -> Result<(), ObjectError> {
        let paths: Vec<_> = names.iter().map(|name| Ok(self.path(name))).collect();
        let (mut outcomes, mut result) = (self.store.delete_stream(stream::iter(paths).boxed()), Ok(()));
        while let Some(outcome) = self.watched(0, outcomes.next()).await? {
            match outcome.map_err(classify) {
                // If the store hangs, each further deletion would take as long.
                Err(error) if error.kind == ObjectErrorKind::Unavailable && self.folder.is_none() => {
                    return Err(error);
                }
                Err(error) if error.kind != ObjectErrorKind::NotFound => result = result.and(Err(error)),
                _ => {}
            }
        }
        result
    }

    /// Returns the next page of a listing, and its rest.
    pub(crate) async fn list(
        self: Arc<Self>,
        folder: &str,
        rest: Option<Names>,
    ) -> Result<(Vec<(String, u64)>, Names), ObjectError> {
        if let (Some(path), None) = (self.folder.as_ref().map(|it| it.join(folder)), &rest) {
            tokio::task::spawn_blocking(move || remove_unfinished(&path));
        }
        let mut names = rest.unwrap_or_else(|| self.store.list(Some(&self.path(folder))).fuse().boxed());
        let mut page = Vec::new();
        while page.len() < PAGE_NAMES
            && let Some(object) = self.watched(0, names.try_next()).await?.map_err(classify)?
        {
            let name = object.location.as_ref().strip_prefix(self.prefix.as_ref());
            page.extend(name.map(|name| (name.trim_start_matches('/').to_owned(), object.size)));
        }
        Ok((page, names))
    }
}

/// `object_store` refuses a path with `..`, which `data.dir` may have.
fn without_parents(path: &std::path::Path) -> PathBuf {
    path.components().fold(PathBuf::new(), |so_far, component| match component {
        Component::ParentDir => {
            let mut real = so_far.canonicalize().unwrap_or(so_far);
            real.pop();
            real
        }
        other => so_far.join(other),
    })
}

/// Creates a folder durably. Other users get no access, because it will have records and credentials.
#[expect(clippy::disallowed_types, reason = "no shard runs on the client's threads")]
fn create_private(folder: &std::path::Path) -> std::io::Result<()> {
    let Some(parent) = folder.parent().filter(|_| !folder.exists()) else { return Ok(()) };
    create_private(parent)?;
    std::fs::DirBuilder::new().recursive(true).mode(0o750).create(folder)?;
    std::fs::File::open(parent)?.sync_all()
}

/// Removes other users' access to a subfolder. The store's root may be a mount point whose mode the broker can't
/// change.
fn close_to_others(folder: &std::path::Path) {
    if let Some(mode) =
        folder.metadata().ok().map(|it| it.permissions().mode()).filter(|mode| mode & 0o007 != 0)
    {
        // Some shared file systems have no permissions.
        _ = std::fs::set_permissions(folder, PermissionsExt::from_mode(mode & !0o007));
    }
}

/// `object_store` writes to `NAME#NUMBER` first, and neither lists nor deletes the files that a crash leaves.
fn remove_unfinished(folder: &std::path::Path) {
    for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
        let is_unfinished = entry
            .file_name()
            .to_string_lossy()
            .rsplit_once('#')
            .is_some_and(|(_, it)| it.parse::<u32>().is_ok());
        let age = || entry.metadata().ok()?.modified().ok()?.elapsed().ok();
        if is_unfinished && age().is_some_and(|age| age > UNFINISHED_AGE) {
            // The next listing tries again.
            _ = std::fs::remove_file(entry.path());
        }
    }
}

/// The error itself, followed by its sources.
fn error_chain<'a>(
    error: &'a (dyn std::error::Error + 'static),
) -> impl Iterator<Item = &'a (dyn std::error::Error + 'static)> {
    std::iter::successors(Some(error), |it| (*it).source())
}

/// Whether a read may have failed because its range lies beyond the object's end. An HTTP store reports this with status
/// 416 (RFC 9110), but a `file://` store returns only a generic error.
fn may_be_bad_range(error: &Error) -> bool {
    #[cfg(feature = "cloud")]
    if let Some(request) = error_chain(error).find_map(|it| it.downcast_ref::<object_store::RetryError>()) {
        return request.status().is_some_and(|status| status == 416);
    }
    matches!(error, Error::Generic { .. })
}

pub(crate) fn describe(error: &(dyn std::error::Error + 'static)) -> String {
    let mut text = error.to_string();
    // Only the innermost error says why a connection has failed.
    let cause = error_chain(error).last();
    text.extend(
        cause
            .map(ToString::to_string)
            .filter(|cause| !text.contains(cause))
            .map(|cause| format!(": {cause}")),
    );
    // The query of a URL may be a credential, such as Azure's shared access signature.
    let words = text
        .split_whitespace()
        .map(|word| word.split_once('?').filter(|it| it.0.contains("://")).map_or(word, |it| it.0));
    words.collect::<Vec<_>>().join(" ").chars().take(MESSAGE_CHARS_MAX).collect()
}

/// The library would fill its buffer byte by byte, because the quick start doesn't optimize it.
async fn read_file(file: impl FileExt + Send + 'static, range: Range<u64>) -> Result<Bytes, ObjectError> {
    let read = tokio::task::spawn_blocking(move || {
        let mut bytes = vec![0; usize::try_from(range.end - range.start).unwrap_or(0)];
        file.read_exact_at(&mut bytes, range.start).map(|()| bytes.into())
    });
    read.await
        .expect("nothing cancels it")
        .map_err(|error| ObjectErrorKind::Unavailable.because(error.to_string()))
}

fn classify(error: Error) -> ObjectError {
    let text = describe(&error);
    match error {
        Error::NotFound { path, .. } => ObjectErrorKind::NotFound.because(path),
        Error::PermissionDenied { .. } | Error::Unauthenticated { .. } => {
            ObjectErrorKind::Denied.because(text)
        }
        _ => ObjectErrorKind::Unavailable.because(text),
    }
}
