//! Lists the mirrors with their topics and problems. Changes are left to `ringlog mirror`, which handles credentials.

use super::calls::{Cluster, Problem};
use ringlog_admin::mirrors;
use ringlog_security::acl::Sight;
use serde_json::{Value, json};

pub(crate) fn list(cluster: &Cluster<'_>, sight: &Sight) -> Result<Value, Problem> {
    let known = |number: i64| (number >= 0).then_some(number);
    let (mut topics, mut findings) = (Vec::new(), Vec::new());
    let all = cluster.run(mirrors::describe(None, false))?;
    for mirror in &all {
        topics.extend(mirror.topics.iter().filter(|it| sight.has_topic(&it.name)).map(|it| {
            json!({
                "mirror": &*mirror.name, "topic": &*it.name, "state": &*it.phase, "partitions": it.partition_count,
                "stopped": it.stopped_count, "lag": known(it.lag), "lag_ms": known(it.lag_ms),
            })
        }));
        findings.extend(mirror.findings.iter().map(|it| {
            let hidden = ("", "This may name a topic or group that you may not describe.");
            let (subject, text) = if sight.has_everything() { (&*it.subject, &*it.text) } else { hidden };
            json!({ "mirror": &*mirror.name, "is_error": it.is_error, "subject": subject, "text": text })
        }));
    }
    Ok(json!({ "mirrors": all.len(), "topics": topics, "findings": findings }))
}
