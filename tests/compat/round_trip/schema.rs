//! Parses Kafka's message schemas from `schemas.txt`.

use std::ops::RangeInclusive;

/// A range of versions. `none` is represented by a version that no message has.
pub(crate) type Versions = RangeInclusive<i16>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum MessageType {
    Request,
    Response,
    Other,
}

#[derive(Debug)]
pub(crate) struct MessageSchema {
    pub(crate) role: MessageType,
    /// The API key; -1 for messages that are neither requests nor responses.
    pub(crate) key: i16,
    pub(crate) name: String,
    pub(crate) versions: Versions,
    pub(crate) flexible: Versions,
    pub(crate) fields: Vec<FieldSchema>,
}

/// The type of a field, or of its elements if it is an array.
#[derive(Debug)]
pub(crate) enum FieldType {
    /// A number of this many bytes.
    Fixed(usize),
    Bool,
    Float,
    Text,
    Bytes,
    Records,
    Struct(Vec<FieldSchema>),
}

#[derive(Debug)]
pub(crate) struct FieldSchema {
    pub(crate) kind: FieldType,
    pub(crate) array: bool,
    pub(crate) versions: Versions,
    pub(crate) nullable: Versions,
    /// The tag, and the versions in which the field is tagged.
    pub(crate) tag: Option<(u32, Versions)>,
    pub(crate) default: Option<String>,
    pub(crate) ignorable: bool,
    /// Not encoded compactly, even in flexible versions.
    pub(crate) inflexible: bool,
}

fn versions(text: &str) -> Versions {
    let number = |text: &str| text.parse::<i16>().expect("a version");
    match (text, text.strip_suffix('+'), text.split_once('-')) {
        ("none", ..) => i16::MIN..=i16::MIN,
        (_, Some(low), _) => number(low)..=i16::MAX,
        (_, _, Some((low, high))) => number(low)..=number(high),
        _ => number(text)..=number(text),
    }
}

fn kind(text: &str) -> FieldType {
    match text {
        "int8" => FieldType::Fixed(1),
        "int16" | "uint16" => FieldType::Fixed(2),
        "int32" | "uint32" => FieldType::Fixed(4),
        "int64" => FieldType::Fixed(8),
        "uuid" => FieldType::Fixed(16),
        "float64" => FieldType::Float,
        "bool" => FieldType::Bool,
        "string" => FieldType::Text,
        "bytes" => FieldType::Bytes,
        "records" => FieldType::Records,
        "struct" => FieldType::Struct(Vec::new()),
        other => panic!("schemas.txt has a type that this test doesn't know: {other}"),
    }
}

fn field(line: &str) -> FieldSchema {
    let mut words = line.split_whitespace();
    let mut word = || words.next().expect("a field has a name, a type and versions");
    let (_name, written, present) = (word(), word(), versions(word()));
    let element = written.strip_prefix("[]");
    let mut field = FieldSchema {
        kind: kind(element.unwrap_or(written)),
        array: element.is_some(),
        versions: present,
        nullable: versions("none"),
        tag: None,
        default: None,
        ignorable: false,
        inflexible: false,
    };
    for word in words {
        match word.split_once('=') {
            Some(("null", text)) => field.nullable = versions(text),
            Some(("default", text)) => field.default = Some(text.to_owned()),
            Some(("tag", text)) => {
                let (tag, range) = text.split_once(':').expect("a tag has its versions");
                field.tag = Some((tag.parse().expect("a tag is a number"), versions(range)));
            }
            None if word == "ignorable" => field.ignorable = true,
            None if word == "inflexible" => field.inflexible = true,
            _ => panic!("schemas.txt has a word that this test doesn't know: {word}"),
        }
    }
    field
}

/// Adds a field `depth` levels below the message.
fn add(fields: &mut Vec<FieldSchema>, depth: usize, new: FieldSchema) {
    if depth == 1 {
        fields.push(new);
        return;
    }
    match &mut fields.last_mut().expect("an inner field follows its struct").kind {
        FieldType::Struct(inner) => add(inner, depth - 1, new),
        _ => panic!("only structs have inner fields"),
    }
}

fn message(line: &str) -> MessageSchema {
    let words: Vec<&str> = line.split_whitespace().collect();
    let [role, key, name, range, flexible] = words[..] else { panic!("no message: {line}") };
    MessageSchema {
        role: match role {
            "request" => MessageType::Request,
            "response" => MessageType::Response,
            _ => MessageType::Other,
        },
        key: if key == "-" { -1 } else { key.parse().expect("a key is a number") },
        name: name.to_owned(),
        versions: versions(range),
        flexible: versions(flexible.strip_prefix("flexible=").expect("the flexible versions")),
        fields: Vec::new(),
    }
}

/// All messages, in the order of the file.
pub(crate) fn messages() -> Vec<MessageSchema> {
    let mut all: Vec<MessageSchema> = Vec::new();
    for line in include_str!("schemas.txt").lines().filter(|line| !line.starts_with('#')) {
        match line.len() - line.trim_start().len() {
            0 => all.push(message(line)),
            depth => add(&mut all.last_mut().expect("a message comes first").fields, depth, field(line)),
        }
    }
    all
}
