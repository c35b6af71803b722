//! Helpers shared by the tests of this folder.
#![expect(clippy::disallowed_methods, reason = "tests create and remove their own directories")]

use super::{RtConf, RtMesh, RtWorld, run};
use ringlog_base::ShardId;
use std::fs;
use std::future::Future;
use std::path::PathBuf;

/// A directory for one test on a real disk, emptied at the start and removed at the end.
pub(super) struct Scratch(pub(super) PathBuf);

impl Scratch {
    pub(super) fn new(name: &str) -> Self {
        let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../target/rt-tests").join(name);
        let _ = fs::remove_dir_all(&path);
        fs::create_dir_all(&path).unwrap();
        Scratch(path)
    }

    pub(super) fn conf(&self, shards: u16) -> RtConf {
        RtConf { pin: shards <= 2, ..RtConf::new(shards, &self.0) }
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// Runs `main` on one shard with a directory of its own.
pub(super) fn on_one_shard<Fut, T>(name: &str, main: impl Fn(RtWorld) -> Fut + Clone + Send + 'static) -> T
where
    Fut: Future<Output = T> + 'static,
    T: Send + 'static,
{
    let scratch = Scratch::new(name);
    let main = move |_: ShardId, world: RtWorld, _: RtMesh<()>| main(world);
    run(&scratch.conf(1), main).unwrap().pop().unwrap()
}
