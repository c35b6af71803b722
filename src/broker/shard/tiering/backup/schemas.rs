//! Writes new versions of schemas to the store before their registration is answered (`ringlog_tier::schemas`).

use crate::objects::TierContext;
use ringlog_io::ObjectStore;
use ringlog_registry::Name;
use ringlog_tier::names::{self, SchemasObject};
use std::rc::Rc;
use std::time::Duration;

/// A store that fails must not stop producers that register a schema. The next snapshot has the versions anyway, and a restored
/// cluster doesn't give their IDs again.
const WAIT_MAX: Duration = Duration::from_secs(3);

pub(super) async fn save(node: Rc<TierContext>, versions: Vec<(Name, i32)>) {
    let (object, edits) = {
        let cluster = node.view().read();
        let (status, registry) = (cluster.tier().status(), cluster.registry());
        if !status.is_owner {
            return;
        }
        let mut seen = ringlog_base::SortedSet::new();
        let edits_of = |(subject, number): &(Name, i32)| {
            Some(registry.edits_of(subject, registry.version(subject, *number)?, &mut seen))
        };
        let object =
            SchemasObject { epoch: status.epoch, applied: cluster.applied(), random: node.world().random() };
        (object, Vec::from_iter(versions.iter().filter_map(edits_of).flatten()))
    };
    let (own, bytes) = (node.clone(), ringlog_tier::schemas::encode_versions(&edits));
    let mut writing =
        Box::pin(async move { _ = own.objects().put(names::schemas(object), vec![bytes]).await });
    if !node.within(WAIT_MAX, &mut writing).await {
        node.world().spawn(writing);
    }
}
