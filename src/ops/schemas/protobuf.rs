//! Protobuf as its standard JSON, but with the field names of the schema, and with the fields that have their default.

use crate::child::{Failure, JsonText};
use prost_reflect::prost::Message as _;
use prost_reflect::{
    DescriptorPool, DynamicMessage, FileDescriptor, MessageDescriptor, ReflectMessage as _, SerializeOptions,
    Value,
};
use ringlog_base::{Order as _, SortedSet};
use ringlog_languages::{Language as _, Protobuf, Source};
use ringlog_payload::ProtobufShape;
use ringlog_registry::SchemaType;

/// Stands in for the content of an `Any` whose type the schema doesn't have, which would otherwise fail the record.
pub(crate) const UNKNOWN_TYPE: &str = "ringlog.UnknownType";
const UNKNOWN_TYPE_FILE: &str =
    "syntax = 'proto3'; package ringlog; message UnknownType { string type_url = 1; bytes value = 2; }";

/// Limits the recursion of `prepare`.
const DEPTH_MAX: usize = 100;

pub(crate) struct ProtobufSchema {
    pub(crate) file: FileDescriptor,
    /// Knows what message indexes mean.
    shape: ProtobufShape,
    /// The file's own messages, in the order of the shape.
    messages: Vec<MessageDescriptor>,
}

impl ProtobufSchema {
    pub(crate) fn new(files: &[(String, String)]) -> Result<Self, Failure> {
        let files = [&[(UNKNOWN_TYPE.to_owned(), UNKNOWN_TYPE_FILE.to_owned())], files].concat();
        let schema = Protobuf::parse(&Source { schema_type: SchemaType::Protobuf, files }, false)?;
        // The library has the files of `google/protobuf` already.
        let mut pool = DescriptorPool::global();
        for (name, descriptor) in schema.descriptors() {
            if pool.get_file_by_name(name).is_none() {
                pool.decode_file_descriptor_proto(&descriptor[..])?;
            }
        }
        let messages = schema.message_names().into_iter().map(|name| pool.get_message_by_name(name));
        Ok(ProtobufSchema {
            file: pool.get_file_by_name(Protobuf::OWN_FILE).ok_or("it is empty")?,
            shape: schema.shape(),
            messages: messages.collect::<Option<_>>().ok_or("a message is missing")?,
        })
    }

    /// Returns a note if the message has fields that the schema lacks, or may be of another type.
    pub(crate) fn decode(
        &self,
        indexes: &[u8],
        payload: &[u8],
        json: &mut JsonText,
    ) -> Result<Option<String>, Failure> {
        let mut readings = Vec::from_iter(self.candidates(indexes, payload).map(|(it, body)| read(it, body)));
        readings.order_by_key(|it| it.as_ref().map_or(usize::MAX, |(_, unknown)| unknown.len()));
        let mut readings = readings.into_iter();
        let (message, unknown) = readings.next().ok_or("they name no message type of it")??;
        let options = SerializeOptions::new().use_proto_field_name(true).skip_default_fields(false);
        message.serialize_with_options(&mut serde_json::Serializer::new(json), &options)?;
        if !unknown.is_empty() {
            let unknown = Vec::from_iter(unknown).join(", ");
            return Ok(Some(format!("The schema lacks fields, which aren't shown: {unknown}")));
        }
        Ok(readings.flatten().find(|(_, unknown)| unknown.is_empty()).map(|(other, _)| {
            let [shown, other] = [message, other].map(|it| it.descriptor().full_name().to_owned());
            format!("It is shown as {shown}, but may be {other}: serializers count messages beside maps differently")
        }))
    }

    /// The types that the message indexes may name, each with the message's bytes.
    pub(crate) fn candidates<'a>(
        &self,
        indexes: &[u8],
        payload: &'a [u8],
    ) -> impl Iterator<Item = (MessageDescriptor, &'a [u8])> {
        let positions = self.shape.candidates(indexes, payload);
        positions.filter_map(|(position, body)| Some((self.messages.get(position as usize)?.clone(), body)))
    }
}

/// Returns the message, and its fields that the schema lacks.
fn read(descriptor: MessageDescriptor, bytes: &[u8]) -> Result<(DynamicMessage, SortedSet<String>), Failure> {
    let mut message = DynamicMessage::decode(descriptor, bytes)?;
    // Many byte strings are valid Protobuf, so this is the best sign that the bytes are something else.
    if message.unknown_fields().next().is_some() && message.fields().next().is_none() {
        return Err(format!("they have no field of {}", message.descriptor().full_name()).into());
    }
    let mut unknown = SortedSet::new();
    prepare(&mut message, 0, &mut unknown)?;
    Ok((message, unknown))
}

/// Collects the fields that the schema lacks, and gives each `Any` a type that can be written as JSON.
fn prepare(
    message: &mut DynamicMessage,
    depth: usize,
    unknown: &mut SortedSet<String>,
) -> Result<(), Failure> {
    if depth > DEPTH_MAX {
        return Err(format!("they are nested more than {DEPTH_MAX} levels deep").into());
    }
    let descriptor = message.descriptor();
    unknown
        .extend(message.unknown_fields().map(|it| format!("{} of {}", it.number(), descriptor.full_name())));
    if descriptor.full_name() == "google.protobuf.Any" {
        let mut any: prost_reflect::prost_types::Any = message.transcode_to()?;
        let name = any.type_url.rsplit('/').next().unwrap_or_default();
        if let Some(content) = descriptor.parent_pool().get_message_by_name(name) {
            let mut content = DynamicMessage::decode(content, &any.value[..])?;
            prepare(&mut content, depth + 1, unknown)?;
            (any.type_url, any.value) = (format!("type.googleapis.com/{name}"), content.encode_to_vec());
        } else {
            (any.type_url, any.value) = (format!("type.googleapis.com/{UNKNOWN_TYPE}"), any.encode_to_vec());
        }
        message.clear();
        return Ok(message.transcode_from(&any)?);
    }
    nested_messages(message).try_for_each(|nested| prepare(nested, depth + 1, unknown))
}

pub(crate) fn nested_messages(message: &mut DynamicMessage) -> impl Iterator<Item = &mut DynamicMessage> {
    let values = message.fields_mut().flat_map(|(_, value)| match value {
        Value::List(values) => values.iter_mut().filter(|it| it.as_message().is_some()).collect(),
        Value::Map(values) => values.values_mut().collect(),
        value => vec![value],
    });
    values.filter_map(Value::as_message_mut)
}
