//! Writes Protobuf from its standard JSON, and from the JSON that `protobuf` makes.

use crate::avro_input::{long, misfit};
use crate::child::Failure;
use crate::encoder::MessageType;
use crate::protobuf::{ProtobufSchema, UNKNOWN_TYPE, nested_messages};
use prost_reflect::prost::Message as _;
use prost_reflect::prost_types::Any;
use prost_reflect::{Cardinality, DynamicMessage, MessageDescriptor, ReflectMessage as _};
use ringlog_payload::Misfit;

impl ProtobufSchema {
    /// Without a type, the message is the first of the file.
    pub(crate) fn encode(
        &self,
        wanted: Option<MessageType>,
        json: &[u8],
        with_indexes: bool,
    ) -> Result<Vec<u8>, Misfit> {
        let (indexes, candidates) = match wanted.unwrap_or(MessageType::Indexes(vec![0])) {
            MessageType::Indexes(positions) => {
                let indexes = encoded(&positions);
                let candidates = Vec::from_iter(self.candidates(&indexes, &[]).map(|(it, _)| it));
                (indexes, candidates)
            }
            MessageType::Name(name) => {
                let found = self.named(&name);
                let (indexes, it) =
                    found.ok_or_else(|| misfit(&format!("the schema has no message {name}")))?;
                (indexes, vec![it])
            }
        };
        let mut attempts = candidates.iter().map(|descriptor| parse(descriptor, json));
        let first = attempts.next().ok_or_else(|| misfit("the schema has no such message"))?;
        let message = first.or_else(|why| attempts.flatten().next().ok_or(why))?;
        Ok([if with_indexes { indexes } else { Vec::new() }, message.encode_to_vec()].concat())
    }

    /// The name may lack the package. The indexes count like the text, as the deserializers for Java, Python and JavaScript do.
    fn named(&self, name: &str) -> Option<(Vec<u8>, MessageDescriptor)> {
        let find = |name: &str| self.file.parent_pool().get_message_by_name(name);
        let found = find(&format!("{}.{name}", self.file.package_name())).or_else(|| find(name))?;
        // A path has the number of a descriptor's field before each position.
        let indexes = encoded(&Vec::from_iter(found.path().iter().skip(1).step_by(2).map(|it| *it as usize)));
        // No indexes name a map's entry, or a message of another file.
        let is_named = self.candidates(&indexes, &[]).next()?.0 == found;
        is_named.then_some((indexes, found))
    }
}

fn encoded(indexes: &[usize]) -> Vec<u8> {
    match indexes {
        [0] => vec![0],
        _ => [indexes.len()].iter().chain(indexes).flat_map(|it| long(*it as i64)).collect(),
    }
}

fn parse(descriptor: &MessageDescriptor, json: &[u8]) -> Result<DynamicMessage, Misfit> {
    let mut parser = serde_json::Deserializer::from_slice(json);
    let mut track = serde_path_to_error::Track::new();
    let tracked = serde_path_to_error::Deserializer::new(&mut parser, &mut track);
    let mut message = DynamicMessage::deserialize(descriptor.clone(), tracked).map_err(|why| {
        let cause = why.to_string();
        let cause = cause.rsplit_once(" at line ").map_or(&*cause, |it| it.0);
        let field = track.path().to_string().trim_matches('.').to_owned();
        Misfit { field, cause: format!("{cause} (as the message {})", descriptor.full_name()) }
    })?;
    parser.end().map_err(|why| misfit(&why.to_string()))?;
    complete(&mut message).map_err(|why| misfit(&why.to_string()))?;
    Ok(message)
}

/// Checks the required fields, and gives back to each `Any` the content that a stand-in has held. JSON's parser limits the depth.
fn complete(message: &mut DynamicMessage) -> Result<(), Failure> {
    let descriptor = message.descriptor();
    if let Some(field) =
        descriptor.fields().find(|it| it.cardinality() == Cardinality::Required && !message.has_field(it))
    {
        return Err(format!("the field {} is required", field.full_name()).into());
    }
    if descriptor.full_name() != "google.protobuf.Any" {
        return nested_messages(message).try_for_each(complete);
    }
    let mut any: Any = message.transcode_to()?;
    let name = any.type_url.rsplit('/').next().unwrap_or_default();
    if name == UNKNOWN_TYPE {
        any = Any::decode(&any.value[..])?;
    } else if let Some(content) = descriptor.parent_pool().get_message_by_name(name) {
        let mut content = DynamicMessage::decode(content, &any.value[..])?;
        complete(&mut content)?;
        any.value = content.encode_to_vec();
    }
    message.clear();
    Ok(message.transcode_from(&any)?)
}
