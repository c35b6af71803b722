//! Reads an administrator's AlterMirror request.

use crate::coverage::{ACLS, GROUP_SETTINGS, GROUPS, HIDDEN, Subject, UNLISTED};
use crate::finding::TEXT_BYTES_MAX;
use crate::schemas;
use ringlog_admin::mirrors::Action;
use ringlog_base::{ClientTls, ErrorCode, Order, TopicId};
use ringlog_cluster::{
    ClusterState, CommandError, Mirror, MirrorRules, MirrorSource, OMISSIONS_MAX, Phase, SourceLogin,
    check_topic_name, find_mirror,
};
use ringlog_conf::Secret;
use ringlog_wire::Str;
use ringlog_wire::generated::alter_mirror_request::{AlterMirrorRequest, RuleChanges, SourceSettings};

/// The limits of a source's settings, which every shard keeps in memory.
const ADDRESSES_MAX: usize = 64;
const PEM_BYTES_MAX: usize = 1 << 20;

/// Kafka Streams deletes the records of its repartition topics as soon as it has read them.
const SKIP_DELETED_DEFAULT: &str = ".*-repartition";

fn invalid<T>(why: impl Into<String>) -> Result<T, CommandError> {
    Err(CommandError::new(ErrorCode::InvalidRequest, why))
}

/// The mirror as it is after a request that creates or updates it. A new mirror has no `source_cluster` yet.
///
/// # Errors
/// The request is invalid.
pub fn definition(
    cluster: &ClusterState,
    action: Action,
    request: &AlterMirrorRequest,
) -> Result<Mirror, CommandError> {
    if action == Action::Update {
        let now = find_mirror(cluster, &request.name)?.clone();
        let source = if request.source.bootstrap.is_empty() { now.source } else { source(&request.source)? };
        return Ok(Mirror { source, rules: rules(now.rules, &request.rules), ..now });
    }
    if check_topic_name(&request.name).is_err() {
        return invalid("A mirror's name has up to 249 ASCII letters, digits, '.', '_' and '-'.");
    }
    let all = || ".*".to_owned();
    let defaults = MirrorRules {
        topics: all(),
        groups: all(),
        skip_deleted: SKIP_DELETED_DEFAULT.to_owned(),
        ..Default::default()
    };
    Ok(Mirror {
        name: request.name.detached(),
        source_cluster: String::new(),
        source: source(&request.source)?,
        rules: rules(defaults, &request.rules),
        acls: Vec::new(),
        retired: Vec::new(),
    })
}

/// The subjects that a request accepts.
///
/// # Errors
/// They are too many, or one can't be the subject of an omission.
pub fn accepted(request: &AlterMirrorRequest) -> Result<Vec<String>, CommandError> {
    let is_valid = |it: &Str| {
        let is_known = Subject::of(it) != Subject::General
            || it.starts_with(schemas::SUBJECT)
            || ["", GROUPS, GROUP_SETTINGS, ACLS, HIDDEN, UNLISTED, schemas::SCHEMAS].contains(&it.as_str());
        is_known && it.len() <= TEXT_BYTES_MAX
    };
    if request.accepted.len() > OMISSIONS_MAX || !request.accepted.iter().all(is_valid) {
        return invalid(format!(
            "Up to {OMISSIONS_MAX} subjects of findings can be accepted, such as 'topic orders' or 'group billing'."
        ));
    }
    Ok(request.accepted.iter().map(ToString::to_string).collect())
}

fn rules(now: MirrorRules, changes: &RuleChanges) -> MirrorRules {
    let text = |change: &Option<Str>, now: String| change.as_ref().map_or(now, ToString::to_string);
    MirrorRules {
        topics: text(&changes.topics, now.topics),
        exclude_topics: text(&changes.exclude_topics, now.exclude_topics),
        groups: text(&changes.groups, now.groups),
        exclude_groups: text(&changes.exclude_groups, now.exclude_groups),
        skip_deleted: text(&changes.skip_deleted, now.skip_deleted),
        copies_acls: if changes.copies_acls < 0 { now.copies_acls } else { changes.copies_acls > 0 },
        bytes_per_second: changes.bytes_per_second.try_into().unwrap_or(now.bytes_per_second),
        replication_factor: if changes.replication_factor < 0 {
            now.replication_factor
        } else {
            changes.replication_factor
        },
    }
}

fn source(settings: &SourceSettings) -> Result<MirrorSource, CommandError> {
    if !(1..=ADDRESSES_MAX).contains(&settings.bootstrap.len()) {
        return invalid(format!("A source has 1 to {ADDRESSES_MAX} addresses."));
    }
    let pem = |bytes: &[u8]| match std::str::from_utf8(bytes) {
        Ok(text) if text.len() <= PEM_BYTES_MAX => Ok(text.to_owned()),
        _ => invalid(format!("Keys and certificates are PEM texts of up to {PEM_BYTES_MAX} bytes.")),
    };
    let (trusted, identity) = (pem(&settings.trusted_certificates)?, pem(&settings.key_and_certificates)?);
    let tls = (!trusted.is_empty()).then_some(ClientTls {
        trusted,
        identity,
        verifies_host: settings.verifies_host,
    });
    let (mechanism, user) = (settings.sasl_mechanism.to_string(), settings.sasl_user.to_string());
    let login = match Secret::new(&settings.sasl_password) {
        _ if mechanism.is_empty() => None,
        Some(password) => Some(SourceLogin { mechanism, user, password }),
        None => return invalid("The source's password is empty."),
    };
    Ok(MirrorSource { bootstrap: settings.bootstrap.iter().map(ToString::to_string).collect(), tls, login })
}

/// The topics that an action changes, each with its present phase. Topics that have reached the action's goal are left
/// out, so a request can be repeated.
///
/// # Errors
/// A named topic doesn't belong to the mirror, or is in a phase that the action can't change.
pub fn topics(
    cluster: &ClusterState,
    action: Action,
    request: &AlterMirrorRequest,
) -> Result<Vec<(TopicId, Phase)>, CommandError> {
    let mirror = &find_mirror(cluster, &request.name)?.name;
    let mut all: Vec<_> = cluster.topics_of_mirror(mirror).collect();
    if !request.topics.is_empty() {
        let find = |name: &Str| {
            let found = cluster.topic(name).and_then(|topic| Some((topic, cluster.mirrored(topic.id)?)));
            let found = found.filter(|(_, mirrored)| mirrored.mirror == *mirror);
            found.map_or_else(|| invalid(format!("The mirror {mirror} has no topic {name}.")), Ok)
        };
        all = request.topics.iter().map(find).collect::<Result<_, _>>()?;
    }
    all.order_by_key(|(topic, _)| &topic.name);
    all.dedup_by_key(|(topic, _)| topic.id);
    let mut topics = Vec::new();
    for (topic, mirrored) in all {
        match (action, mirrored.phase) {
            (Action::Promote, Phase::Paused) => {
                return invalid(format!("The topic {} is paused. Resume it first.", topic.name));
            }
            (Action::Pause | Action::Resume, phase)
                if !phase.follows_source() && !request.topics.is_empty() =>
            {
                return invalid(format!(
                    "The topic {} is {}, and can't follow the source again.",
                    topic.name,
                    phase.name()
                ));
            }
            (Action::Failover, phase @ Phase::Closing { is_failover: false }) => {
                topics.push((topic.id, phase))
            }
            (_, phase) => topics.extend(phase.follows_source().then_some((topic.id, phase))),
        }
    }
    Ok(topics)
}
