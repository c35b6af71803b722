//! `ringlog store check`: tries everything that a broker needs of a store.

use super::random;
use bytes::Bytes;
use ringlog_backup::Place;
use ringlog_io::{ObjectError, ObjectErrorKind, ObjectStore};
use ringlog_rt::print_line;
use std::time::Instant;

/// No broker looks into this folder.
const FOLDER: &str = "check";

pub(super) async fn run(store: &dyn ObjectStore) -> Result<(), String> {
    let name = format!("{FOLDER}/{:016x}", random());
    let content: Bytes = (0..1_u32 << 18).flat_map(u32::to_be_bytes).collect();
    step("write 1 MiB", async { store.put(name.clone(), vec![content.clone()]).await.map(|()| true) })
        .await?;
    let read = step("read a range of it at once", async {
        Ok(store.get(name.clone(), Some(1001..9001)).await? == content[1001..9001])
    })
    .await;
    let listed = step("find it in a listing at once", is_listed(store, &name)).await;
    let delete = async || {
        store.delete(vec![name.clone()]).await?;
        is_listed(store, &name).await.map(|it| !it)
    };
    read.and(listed).and(step("delete it", delete()).await)?;
    step("delete it again", delete()).await?;
    print_line(match Place::read(store).await?.is_free() {
        true => "The store is usable, and no cluster owns this place yet.",
        false => {
            "The store is usable. A cluster owns this place, and no other can use it; `ringlog store status` names it."
        }
    });
    Ok(())
}

async fn is_listed(store: &dyn ObjectStore, name: &str) -> Result<bool, ObjectError> {
    Ok(store.list(FOLDER).next().await?.iter().any(|(listed, _)| listed == name))
}

/// `attempt` returns whether the store's answer was right.
async fn step(what: &str, attempt: impl Future<Output = Result<bool, ObjectError>>) -> Result<(), String> {
    let began = Instant::now();
    let why = match attempt.await {
        Ok(true) => {
            print_line(&format!("ok  {what} ({} ms)", began.elapsed().as_millis()));
            return Ok(());
        }
        Ok(false) => {
            "it has given a wrong answer. Ringlog needs a store that shows each change at once".to_owned()
        }
        Err(error) => {
            let advice = match error.kind {
                ObjectErrorKind::Denied => {
                    "Check the credentials, and that they may put, get, list and delete objects there"
                }
                ObjectErrorKind::NotFound => "Check that the bucket exists; Ringlog doesn't create it",
                _ => {
                    "Check the endpoint, the region and the credentials in the environment (docs/guide/tiered-storage.md)"
                }
            };
            format!("{error}. {advice}")
        }
    };
    Err(format!("the store isn't usable, because Ringlog can't {what}: {why}"))
}
