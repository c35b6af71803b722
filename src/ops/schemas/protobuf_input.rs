//! Writes Protobuf from its standard JSON, and from the JSON that `protobuf` makes.

use crate::avro_input::long;
use crate::child::Failure;
use crate::encoder::MessageType;
use crate::protobuf::{ProtobufSchema, UNKNOWN_TYPE, nested_messages};
use prost_reflect::prost::Message as _;
use prost_reflect::prost_types::Any;
use prost_reflect::{Cardinality, DynamicMessage, ReflectMessage as _};
use ringlog_payload::Misfit;

impl ProtobufSchema {
    /// Without a type, the message is the first of the file.
    pub(crate) fn encode(
        &self,
        wanted: Option<MessageType>,
        json: &[u8],
        with_indexes: bool,
    ) -> Result<Vec<u8>, Misfit> {
        let whole = |cause| Misfit { field: String::new(), cause };
        let indexes = match wanted {
            None => vec![0],
            Some(MessageType::Indexes(indexes)) => indexes,
            Some(MessageType::Name(name)) => {
                self.indexes_of(&name).ok_or_else(|| whole(format!("the schema has no message {name}")))?
            }
        };
        let descriptor =
            self.message_type(&indexes).ok_or_else(|| whole("the schema has no such message".to_owned()))?;
        let (mut parser, mut track) =
            (serde_json::Deserializer::from_slice(json), serde_path_to_error::Track::new());
        let message = DynamicMessage::deserialize(
            descriptor.clone(),
            serde_path_to_error::Deserializer::new(&mut parser, &mut track),
        );
        let mut message = message.map_err(|why| {
            let cause = why.to_string();
            let cause = format!(
                "{} (as the message {})",
                cause.rsplit_once(" at line ").map_or(&*cause, |it| it.0),
                descriptor.full_name()
            );
            Misfit { field: track.path().to_string().trim_matches('.').to_owned(), cause }
        })?;
        complete(&mut message).map_err(|why| whole(why.to_string()))?;
        let prefix = match &indexes[..] {
            _ if !with_indexes => Vec::new(),
            [0] => vec![0],
            _ => [indexes.len()].iter().chain(&indexes).flat_map(|it| long(*it as i64)).collect(),
        };
        Ok([prefix, message.encode_to_vec()].concat())
    }

    /// The name may lack the package.
    fn indexes_of(&self, name: &str) -> Option<Vec<usize>> {
        let find = |name: &str| {
            self.0.parent_pool().get_message_by_name(name).filter(|it| it.parent_file() == self.0)
        };
        let found = find(&format!("{}.{name}", self.0.package_name())).or_else(|| find(name))?;
        // A path has the number of a descriptor's field before each position.
        found.path().iter().skip(1).step_by(2).map(|it| usize::try_from(*it).ok()).collect()
    }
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
