//! Lists and describes groups of all types, and their members. Their lag is computed by the broker, not in this module.

use super::calls::{Cluster, Problem};
use super::query::Query;
use ringlog_admin::groups::{self, Group, GroupType, Member};
use ringlog_admin::{CoordinatorType, streams};
use ringlog_base::ErrorCode;
use ringlog_security::acl::Sight;
use serde_json::{Value, json};

/// Lists all groups, by asking each broker for the groups that it coordinates.
pub(crate) fn list(cluster: &Cluster<'_>, sight: &Sight) -> Result<Value, Problem> {
    let (mut groups, mut problems) = (Vec::new(), Vec::new());
    for (broker, listed) in cluster.run_each(cluster.brokers()?, groups::list)? {
        let listed = listed.map_err(|problem| {
            problems.push(format!("The groups of broker {broker} are missing. {}", problem.into_text()));
        });
        groups.extend(listed.iter().flatten().filter(|it| sight.has_group(&it.group_id)).map(|group| {
            json!({
                "name": &*group.group_id, "state": &*group.group_state, "type": &*group.group_type,
                "protocol": &*group.protocol_type, "coordinator": broker,
            })
        }));
    }
    Ok(json!({ "groups": groups, "problems": problems }))
}

/// One group with its members.
pub(crate) fn describe(cluster: &Cluster<'_>, query: &Query, sight: &Sight) -> Result<Value, Problem> {
    let name = query.required("name")?;
    let coordinator = cluster.coordinator(CoordinatorType::Group, name)?;
    let of_type = |kind| groups::describe(name, kind).at(coordinator);
    let mut found = match cluster.run(of_type(GroupType::Consumer).catching())? {
        // An older coordinator doesn't answer the requests for the newer types.
        Err(refusal) if refusal.code == ErrorCode::GroupIdNotFound.code() => cluster
            .run(of_type(GroupType::Share))
            .or_else(|_| cluster.run(of_type(GroupType::Streams)))
            .or_else(|_| cluster.run(of_type(GroupType::Classic)))?,
        group => group?,
    };
    if let Some(metadata) = streams::metadata(&found) {
        streams::complete(&mut found, &cluster.run(metadata)?);
    }
    // The members of a classic group describe their assignments themselves, and no broker filters these.
    found.members.iter_mut().for_each(|it| it.assignment.retain(|(topic, _)| sight.has_topic(topic)));
    let Group { kind, state, assignor, epoch, members, status, .. } = found;
    let mut group = json!({
        "name": name, "state": state, "type": kind.name(), "assignor": assignor, "coordinator": coordinator,
        "members": members.iter().map(|it| member(it, kind)).collect::<Value>(),
    });
    if let Some(epoch) = epoch {
        group["epoch"] = epoch.into();
    }
    if let Some(status) = status {
        group["status"] = status.into();
    }
    Ok(group)
}

fn member(Member { id, instance, client, host, assignment, tasks }: &Member, kind: GroupType) -> Value {
    let assignment =
        assignment.iter().map(|(topic, partitions)| json!({ "topic": topic, "partitions": partitions }));
    let mut member =
        json!({ "id": id, "client": client, "host": host, "assignment": assignment.collect::<Value>() });
    if kind != GroupType::Share {
        member["instance"] = instance.as_deref().into();
    }
    if kind == GroupType::Streams {
        member["tasks"] = json!({ "active": tasks[0], "standby": tasks[1], "warmup": tasks[2] });
    }
    member
}
