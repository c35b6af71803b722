//! Lets a request name each setting of each topic once, as MirrorMaker 2 does (`docs/internals/design/runtime.md`).
//!
//! Decoded settings take ten times the memory of their bytes. So a request that exceeds its memory limit is decoded
//! again, one resource at a time, and the topics' settings are dropped. They stay in the frame, and are decoded for a
//! few topics at a time when the request gets to those topics.

use super::config_resource::TOPIC;
use crate::steps::{self, CHEAP_VALUES};
use crate::{Context, Plan, PlanContinuation};
use bytes::Bytes;
use ringlog_base::ErrorCode;
use ringlog_base::limits::{DECODED_BYTES_MAX, REQUEST_ELEMENT_BYTES};
use ringlog_cluster::CommandError;
use ringlog_wire::generated::create_topics_request::CreatableTopic;
use ringlog_wire::generated::describe_configs_request::DescribeConfigsResource;
use ringlog_wire::generated::{self as wire, alter_configs_request, incremental_alter_configs_request};
use ringlog_wire::{Decode, DecodeError, Reader, Str};
use std::borrow::Cow;
use std::mem::take;
use std::rc::Rc;

/// This many settings of a topic don't count towards the request's limit, with this much text each. A newer version of
/// Apache Kafka may have more settings than Ringlog.
const FREE_SETTINGS_MAX: usize = 64;
const FREE_TEXT_BYTES_MAX: usize = 128;
const _: () = assert!(ringlog_conf::topic::TOPIC_KEYS.len() <= FREE_SETTINGS_MAX);

/// What the resources that are decoded together may count.
const PART_BYTES_MAX: usize = 1 << 20;

/// The limit of the fields after the resources.
const TAIL_BYTES_MAX: usize = 1024;

/// Error messages quote settings. Once the messages of a request exceed the first size, each is cut to the second.
const MESSAGE_BYTES_MAX: (usize, usize) = (DECODED_BYTES_MAX / 2, 100);

/// An element of the array with which a request begins.
pub(super) trait Resource: Decode + Clone + 'static {
    type Request: Decode + 'static;
    const FLEXIBLE_FROM: i16;
    /// What a setting counts without its text.
    const SETTING_BYTES: usize = REQUEST_ELEMENT_BYTES;

    fn list(request: &mut Self::Request) -> &mut Vec<Self>;

    /// Drops the settings if the resource is a topic. Returns the length of each setting's text.
    fn drop_topic_settings(&mut self) -> Vec<usize>;
}

fn text_bytes(name: &Str, value: Option<&Str>) -> usize {
    name.len() + value.map_or(0, |value| value.len())
}

macro_rules! altered_resource {
    ($module:ident, $request:ident, $flexible_from:literal) => {
        impl Resource for $module::AlterConfigsResource {
            type Request = wire::$request;
            const FLEXIBLE_FROM: i16 = $flexible_from;

            fn list(request: &mut Self::Request) -> &mut Vec<Self> {
                &mut request.resources
            }

            fn drop_topic_settings(&mut self) -> Vec<usize> {
                let dropped = if self.resource_type == TOPIC { take(&mut self.configs) } else { Vec::new() };
                dropped.iter().map(|it| text_bytes(&it.name, it.value.as_ref())).collect()
            }
        }
    };
}

altered_resource!(alter_configs_request, AlterConfigsRequest, 2);
altered_resource!(incremental_alter_configs_request, IncrementalAlterConfigsRequest, 1);

impl Resource for CreatableTopic {
    type Request = wire::CreateTopicsRequest;
    const FLEXIBLE_FROM: i16 = 5;

    fn list(request: &mut Self::Request) -> &mut Vec<Self> {
        &mut request.topics
    }

    fn drop_topic_settings(&mut self) -> Vec<usize> {
        take(&mut self.configs).iter().map(|it| text_bytes(&it.name, it.value.as_ref())).collect()
    }
}

impl Resource for DescribeConfigsResource {
    type Request = wire::DescribeConfigsRequest;
    const FLEXIBLE_FROM: i16 = 4;
    const SETTING_BYTES: usize = CHEAP_VALUES.value;

    fn list(request: &mut Self::Request) -> &mut Vec<Self> {
        &mut request.resources
    }

    fn drop_topic_settings(&mut self) -> Vec<usize> {
        let dropped = self.configuration_keys.take_if(|_| self.resource_type == TOPIC);
        dropped.iter().flatten().map(|key| key.len()).collect()
    }
}

/// A resource of a request.
pub(super) struct Named<T> {
    /// The resource, perhaps without a topic's settings.
    pub(super) head: T,
    /// If the settings were dropped: the resource's bytes in the frame, and what they count when they are decoded.
    encoded: Option<Box<(Bytes, usize)>>,
}

impl<T: Resource> Named<T> {
    pub(super) fn has_dropped_settings(&self) -> bool {
        self.encoded.is_some()
    }

    /// The resource with its settings.
    pub(super) fn whole(&self, context: &Context<'_>) -> Cow<'_, T> {
        let Some((bytes, _)) = self.encoded.as_deref() else { return Cow::Borrowed(&self.head) };
        let decoded = T::decode(&mut Reader::new(bytes.clone()), context.header.version);
        Cow::Owned(decoded.expect("the same bytes were decoded before"))
    }
}

/// Continues with a request whose resources were taken out of it.
type Decoded<T> = fn(&Context<'_>, <T as Resource>::Request, Vec<Named<T>>) -> Plan;

/// Decodes a whole request before `then` changes anything.
pub(super) fn decode<T: Resource>(
    context: &Context<'_>,
    body: &mut Reader,
    then: Decoded<T>,
) -> Result<Plan, DecodeError> {
    let (mut unread, version) = (body.clone(), context.header.version);
    match T::Request::decode(body, version) {
        Ok(mut request) => {
            let elements = (unread.memory_left() - body.memory_left()).div_ceil(REQUEST_ELEMENT_BYTES);
            Ok(steps::between_passes(context, elements, move |context| {
                let named = take(T::list(&mut request)).into_iter().map(|head| Named { head, encoded: None });
                then(context, request, named.collect())
            }))
        }
        // A much lower limit means that the shard is short of memory, and lets the request wait.
        Err(DecodeError::Elements) if unread.memory_left() > DECODED_BYTES_MAX / 2 => {
            let count = unread.array_len(version >= T::FLEXIBLE_FROM)?.ok_or(DecodeError::Length)?;
            unread.count(count.saturating_mul(REQUEST_ELEMENT_BYTES))?;
            // The shard charges the request for its whole limit.
            body.limit_memory(0);
            Ok(Scan { unread, count, named: Vec::with_capacity(count), then }.after_pause())
        }
        Err(error) => Err(error),
    }
}

/// A request that is decoded in steps.
struct Scan<T: Resource> {
    unread: Reader,
    count: usize,
    named: Vec<Named<T>>,
    then: Decoded<T>,
}

impl<T: Resource> Scan<T> {
    fn after_pause(self) -> Plan {
        let refuse = |error| match error {
            DecodeError::Elements => {
                Plan::Close("the request has too many elements; send them in several requests")
            }
            _ => Plan::Close("the request is malformed"),
        };
        Plan::Pause {
            needs_memory: false,
            then: Box::new(move |context, ()| self.step(context).unwrap_or_else(refuse)),
        }
    }

    fn step(mut self, context: &Context<'_>) -> Result<Plan, DecodeError> {
        let (version, mut step_bytes) = (context.header.version, 0);
        while self.named.len() < self.count {
            if step_bytes >= PART_BYTES_MAX {
                return Ok(self.after_pause());
            }
            let (mut bytes, memory_left) = (self.unread.rest(), self.unread.memory_left());
            let mut head: T = self.unread.element(version)?;
            bytes.truncate(bytes.len() - self.unread.remaining());
            let counted = REQUEST_ELEMENT_BYTES + memory_left - self.unread.memory_left();
            let dropped = head.drop_topic_settings();
            for text in dropped.iter().take(FREE_SETTINGS_MAX) {
                self.unread.allow_memory(T::SETTING_BYTES + FREE_TEXT_BYTES_MAX.min(*text));
            }
            self.named
                .push(Named { head, encoded: (!dropped.is_empty()).then(|| Box::new((bytes, counted))) });
            step_bytes += counted;
        }
        // The remaining fields are decoded as a request without resources.
        let empty_array: &[u8] = if version >= T::FLEXIBLE_FROM { &[1] } else { &[0; 4] };
        let tail = self.unread.take(self.unread.remaining().min(TAIL_BYTES_MAX))?;
        let request =
            T::Request::decode(&mut Reader::for_client([empty_array, &tail].concat().into()), version)?;
        Ok((self.then)(context, request, self.named))
    }
}

/// Each resource with the result of its change.
pub(super) type Changed<T, V> = Vec<(Named<T>, Result<V, CommandError>)>;

/// Changes the resources of one part, and continues with a result for each.
type ChangePart<T, V> = Rc<dyn Fn(&Context<'_>, Vec<Named<T>>, PlanContinuation<Changed<T, V>>) -> Plan>;

/// Changes resources one part after the other, because their commands have all the settings. A request whose settings
/// weren't dropped has only one part.
pub(super) fn change_in_parts<T: Resource, V: 'static>(
    context: &Context<'_>,
    resources: Vec<Named<T>>,
    change: ChangePart<T, V>,
    finish: PlanContinuation<Changed<T, V>>,
) -> Plan {
    Parts { left: resources, done: Vec::new(), message_bytes: 0, change, finish }.next(context)
}

struct Parts<T, V> {
    left: Vec<Named<T>>,
    done: Changed<T, V>,
    message_bytes: usize,
    change: ChangePart<T, V>,
    finish: PlanContinuation<Changed<T, V>>,
}

impl<T: Resource, V: 'static> Parts<T, V> {
    fn next(mut self, context: &Context<'_>) -> Plan {
        let mut bytes = 0;
        let last = self.left.iter().position(|it| {
            bytes += it.encoded.as_deref().map_or(0, |(_, counted)| *counted);
            bytes >= PART_BYTES_MAX
        });
        let part = match last {
            Some(last) => self.left.drain(..=last).collect(),
            None => take(&mut self.left),
        };
        let change = self.change.clone();
        change(context, part, Box::new(|context, changed| self.add(context, changed)))
    }

    fn add(mut self, context: &Context<'_>, mut changed: Changed<T, V>) -> Plan {
        let mut timeout = None;
        for refusal in changed.iter_mut().filter_map(|(_, result)| result.as_mut().err()) {
            self.message_bytes += refusal.message.len();
            if self.message_bytes > MESSAGE_BYTES_MAX.0 {
                refusal.message =
                    refusal.message[..refusal.message.floor_char_boundary(MESSAGE_BYTES_MAX.1)].to_owned();
            }
            if refusal.error == ErrorCode::RequestTimedOut {
                timeout = Some(refusal.clone());
            }
        }
        if self.done.is_empty() {
            self.done = changed;
        } else {
            self.done.extend(changed);
        }
        // If the controller can't be reached, each further part would wait for it just as long.
        if let Some(timeout) = timeout {
            self.done.extend(take(&mut self.left).into_iter().map(|it| (it, Err(timeout.clone()))));
        }
        if self.left.is_empty() {
            return (self.finish)(context, self.done);
        }
        Plan::Pause { needs_memory: false, then: Box::new(|context, ()| self.next(context)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Fixture, FixtureResponse};
    use ringlog_wire::generated::create_topics_request::CreatableTopicConfig;
    use ringlog_wire::generated::*;

    /// With `FREE_SETTINGS_MAX` settings each, this many topics exceed the limit of a request.
    const TOPICS: usize = 700;

    fn name(nth: usize) -> Str {
        format!("t{nth}").into()
    }

    fn fixture() -> Fixture {
        let mut fixture = Fixture::new();
        fixture.reader = Reader::for_client;
        fixture
    }

    /// Sets `retention.ms` of each topic to the topic's number, and deletes further settings.
    fn edits(settings: usize) -> IncrementalAlterConfigsRequest {
        use incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
        let deleted = |nth| AlterableConfig { name: name(nth), config_operation: 1, value: None };
        let resource = |nth: usize| {
            let set = AlterableConfig {
                name: "retention.ms".into(),
                config_operation: 0,
                value: Some(nth.to_string().into()),
            };
            let configs = (1..settings).map(deleted).chain([set]).collect();
            AlterConfigsResource { resource_type: TOPIC, resource_name: name(nth), configs }
        };
        IncrementalAlterConfigsRequest {
            resources: (0..TOPICS).map(resource).collect(),
            validate_only: false,
        }
    }

    #[test]
    fn topics_are_created_and_altered_with_all_their_settings() {
        let mut fixture = fixture();
        let config = CreatableTopicConfig { name: "retention.ms".into(), value: Some("77".into()) };
        let configs = vec![config; FREE_SETTINGS_MAX];
        let topic =
            CreatableTopic { num_partitions: 1, replication_factor: 1, configs, ..Default::default() };
        let topics = (0..TOPICS).map(|nth| CreatableTopic { name: name(nth), ..topic.clone() }).collect();
        let created: CreateTopicsResponse =
            fixture.ask(19, 5, &CreateTopicsRequest { topics, ..Default::default() }).message();
        let values = created.topics.iter().flat_map(|it| it.configs.iter().flatten());
        assert_eq!(values.filter(|it| it.value.as_deref() == Some("77")).count(), TOPICS);

        let mut request = edits(FREE_SETTINGS_MAX);
        request.resources.push(request.resources[0].clone());
        for (version, validate_only) in [(0, true), (1, false)] {
            request.validate_only = validate_only;
            let altered: IncrementalAlterConfigsResponse = fixture.ask(44, version, &request).message();
            let refused: Vec<_> =
                (0..=TOPICS).filter(|nth| altered.responses[*nth].error_code != 0).collect();
            assert_eq!(refused, [0, TOPICS], "a topic is named twice, in different parts");
            for nth in 0..TOPICS {
                let expected = if validate_only || nth == 0 { 77 } else { nth };
                assert_eq!(
                    fixture.cluster.topic(&name(nth)).unwrap().configs["retention.ms"],
                    expected.to_string()
                );
            }
        }
    }

    #[test]
    fn dropped_keys_still_select_what_is_described() {
        let mut fixture = fixture();
        fixture.topic("t7");
        let mut keys = vec![Str::from("k".repeat(FREE_TEXT_BYTES_MAX)); FREE_SETTINGS_MAX];
        keys[9] = "segment.ms".into();
        let resource = |nth| DescribeConfigsResource {
            resource_type: TOPIC,
            resource_name: name(nth),
            configuration_keys: Some(keys.clone()),
        };
        let request =
            DescribeConfigsRequest { resources: (0..1000).map(resource).collect(), ..Default::default() };
        let response: DescribeConfigsResponse = fixture.ask(32, 4, &request).message();
        assert!(response.results[7].configs.iter().map(|it| it.name.as_str()).eq(["segment.ms"]));
    }

    #[test]
    fn further_settings_and_other_resources_count_in_full() {
        let (mut fixture, mut groups) = (fixture(), edits(FREE_SETTINGS_MAX));
        fixture.topic("t1");
        groups.resources.iter_mut().for_each(|it| it.resource_type = super::super::config_resource::GROUP);
        for request in [groups, edits(2 * FREE_SETTINGS_MAX)] {
            let response = fixture.ask::<IncrementalAlterConfigsResponse>(44, 1, &request);
            assert!(matches!(response, FixtureResponse::Closed));
        }
        assert!(fixture.cluster.topic("t1").unwrap().configs.is_empty());
    }
}
