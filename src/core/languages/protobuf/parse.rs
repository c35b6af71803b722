//! Builds the model from a text in proto2 or proto3, in one pass. The model keeps spellings and statements that a descriptor
//! loses, because Confluent's text has them.

use super::NO_EDITIONS;
use super::model::{
    Definition, FIELD_NUMBER_MAX, Field, Fields, File, Import, Kind, Method, Name, Role, Service, Setting,
    Span, Value,
};
use super::options::{float, integer, parse_setting};
use super::tokens::{Tokens, is_quoted};
use crate::SCHEMA_BYTES_MAX;
use prost_types::field_descriptor_proto::{Label, Type};
use ringlog_base::Order as _;
use std::ops::RangeInclusive;
use std::sync::Arc;

/// The limit of `protoc`.
pub(super) const MESSAGE_DEPTH_MAX: usize = 31;

const FIELD_NUMBERS: RangeInclusive<i32> = 1..=FIELD_NUMBER_MAX;
const ENUM_NUMBERS: RangeInclusive<i32> = i32::MIN..=i32::MAX;

/// The block that has a field.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Block {
    Message,
    Oneof,
    Extend,
}

struct Parser<'a> {
    tokens: Tokens<'a>,
    /// The number of messages around the next token.
    depth: usize,
    /// The normal form and the descriptor repeat the options of `extensions` for each range.
    repeated_bytes: usize,
}

pub(super) fn file(name: &str, text: &str) -> Result<File, String> {
    let mut parser = Parser { tokens: Tokens::new(text), depth: 0, repeated_bytes: 0 };
    let syntax = parser.syntax()?;
    let mut top = Definition::top(&package(parser.tokens.clone())?, syntax.as_deref() == Some("proto3"))?;
    let (mut imports, mut services) = (Vec::new(), Vec::new());
    let mut has_package = false;
    while !parser.tokens.next.is_empty() {
        let keyword = parser.tokens.next;
        match keyword {
            "import" => imports.push(parser.import()?),
            "service" => services.push(parser.service()?),
            "package" if !has_package => {
                has_package = parser.tokens.accept("package");
                parser.tokens.name()?;
                parser.tokens.expect(";")?;
            }
            _ if parser.shared_statement(&mut top)? => {}
            "package" => return Err(parser.tokens.expected("only one package")),
            _ => return Err(parser.tokens.expected("message, enum, service, extend, import or option")),
        }
    }
    Ok(File { name: name.into(), syntax, imports, dependencies: Vec::new(), top: finished(top), services })
}

/// Looks ahead for the package, which may follow the definitions whose names it begins.
fn package(mut tokens: Tokens) -> Result<String, String> {
    let (mut depth, mut previous) = (0, ";");
    while !tokens.next.is_empty() {
        let token = tokens.take();
        match token.as_bytes() {
            [b'{'] => depth += 1,
            [b'}'] => depth -= 1,
            b"package" if depth == 0 && matches!(previous, ";" | "}") => {
                return if tokens.next == "." { Err(tokens.expected("a name")) } else { tokens.name() };
            }
            _ => {}
        }
        previous = token;
    }
    Ok(String::new())
}

fn finished(mut definition: Definition) -> Arc<Definition> {
    definition.nested.order_by_key(|it| it.role == Role::Enum);
    Arc::new(definition)
}

impl<'a> Parser<'a> {
    fn syntax(&mut self) -> Result<Option<String>, String> {
        if self.tokens.next == "edition" {
            return Err(NO_EDITIONS.to_owned());
        }
        if !self.tokens.accept("syntax") {
            return Ok(None);
        }
        self.tokens.expect("=")?;
        let syntax = self.tokens.string()?;
        self.tokens.expect(";")?;
        if matches!(&*syntax, "proto2" | "proto3") { Ok(Some(syntax)) } else { Err(NO_EDITIONS.to_owned()) }
    }

    fn import(&mut self) -> Result<(Import, String), String> {
        self.tokens.take();
        let import = if self.tokens.accept("public") {
            Import::Public
        } else if self.tokens.accept("weak") {
            Import::Weak
        } else {
            Import::Plain
        };
        let name = self.tokens.string()?;
        self.tokens.expect(";")?;
        Ok((import, name))
    }

    /// Takes a keyword, and returns the name after it.
    fn heading(&mut self) -> Result<&'a str, String> {
        self.tokens.take();
        self.tokens.identifier()
    }

    /// Reads a pair of braces, and calls `statement` for each statement between them that isn't empty.
    fn block(&mut self, mut statement: impl FnMut(&mut Self) -> Result<(), String>) -> Result<(), String> {
        self.tokens.expect("{")?;
        loop {
            match self.tokens.next.as_bytes() {
                [] | [b'}'] => return self.tokens.expect("}"),
                [b';'] => _ = self.tokens.take(),
                _ => statement(self)?,
            }
        }
    }

    /// Reads a statement that both a file and a message may have, if one is next.
    fn shared_statement(&mut self, outer: &mut Definition) -> Result<bool, String> {
        match self.tokens.next.as_bytes() {
            b";" => _ = self.tokens.take(),
            b"option" => outer.options.push(self.option()?),
            b"enum" => outer.nested.push(self.enumeration(outer)?),
            b"extend" => self.extend(outer)?,
            b"message" => {
                let message = outer.inner(Role::Message, self.heading()?)?;
                outer.nested.push(self.body(message)?);
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn option(&mut self) -> Result<Setting, String> {
        self.tokens.expect("option")?;
        let setting = parse_setting(&mut self.tokens)?;
        self.tokens.expect(";")?;
        Ok(setting)
    }

    fn bracketed_options(&mut self) -> Result<Vec<Setting>, String> {
        if !self.tokens.accept("[") {
            return Ok(Vec::new());
        }
        let mut options = vec![parse_setting(&mut self.tokens)?];
        while self.tokens.accept(",") {
            options.push(parse_setting(&mut self.tokens)?);
        }
        self.tokens.expect("]")?;
        Ok(options)
    }

    fn number(&mut self, range: RangeInclusive<i32>) -> Result<i32, String> {
        let sign = if self.tokens.accept("-") { -1 } else { 1 };
        match integer(self.tokens.next).map(|it| i32::try_from(sign * it)) {
            Some(Ok(number)) if range.contains(&number) => {
                self.tokens.take();
                Ok(number)
            }
            _ => Err(self.tokens.expected(&format!("a number from {} to {}", range.start(), range.end()))),
        }
    }

    /// The list after `reserved` or `extensions`. It has either names or numbers.
    fn spans(&mut self, numbers: &RangeInclusive<i32>) -> Result<Vec<Span>, String> {
        let has_names = self.tokens.take() == "reserved" && is_quoted(self.tokens.next);
        let mut spans = Vec::new();
        while spans.is_empty() || self.tokens.accept(",") {
            if has_names {
                spans.push(Span::Name(self.tokens.string()?));
                continue;
            }
            let first = self.number(numbers.clone())?;
            let last = if !self.tokens.accept("to") {
                first
            } else if self.tokens.accept("max") {
                *numbers.end()
            } else {
                self.number(numbers.clone())?
            };
            spans.push(Span::Numbers(first, last));
        }
        Ok(spans)
    }

    fn reserved(&mut self, this: &mut Definition, numbers: &RangeInclusive<i32>) -> Result<(), String> {
        this.reserved.push(self.spans(numbers)?);
        self.tokens.expect(";")
    }

    fn extensions(&mut self, this: &mut Definition) -> Result<(), String> {
        let spans = self.spans(&FIELD_NUMBERS)?;
        let start = self.tokens.offset;
        let options = self.bracketed_options()?;
        self.repeated_bytes += (spans.len() - 1) * (self.tokens.offset - start);
        if self.repeated_bytes > SCHEMA_BYTES_MAX {
            return Err(self.tokens.fault_at(start, "too many ranges share their options"));
        }
        this.extension_ranges.push((spans, options));
        self.tokens.expect(";")
    }

    fn enumeration(&mut self, outer: &Definition) -> Result<Arc<Definition>, String> {
        let mut this = outer.inner(Role::Enum, self.heading()?)?;
        let mut values = Vec::new();
        self.block(|parser| match parser.tokens.next.as_bytes() {
            b"option" => parser.option().map(|it| this.options.push(it)),
            b"reserved" => parser.reserved(&mut this, &ENUM_NUMBERS),
            _ => {
                let name = parser.tokens.identifier()?;
                parser.tokens.expect("=")?;
                let number = parser.number(ENUM_NUMBERS)?;
                values.push(Arc::new(Field::constant(name, number, parser.bracketed_options()?)));
                parser.tokens.expect(";")
            }
        })?;
        this.fields = Fields::new(values);
        Ok(finished(this))
    }

    /// The braces of a message or a group.
    fn body(&mut self, mut this: Definition) -> Result<Arc<Definition>, String> {
        if self.depth == MESSAGE_DEPTH_MAX {
            let cause = format!(
                "messages are nested more than {MESSAGE_DEPTH_MAX} levels deep, which protoc refuses too"
            );
            return Err(self.tokens.fault_at(self.tokens.offset, &cause));
        }
        let mut fields = Vec::new();
        self.depth += 1;
        self.block(|parser| match parser.tokens.next.as_bytes() {
            b"oneof" => parser.oneof(&mut this, &mut fields),
            b"reserved" => parser.reserved(&mut this, &FIELD_NUMBERS),
            b"extensions" => parser.extensions(&mut this),
            _ if parser.shared_statement(&mut this)? => Ok(()),
            _ => parser.field(&mut this, Block::Message).map(|it| fields.push(it)),
        })?;
        self.depth -= 1;
        this.fields = Fields::new(fields);
        if self.depth > 0 && this.role == Role::Message && is_written_entry(&this) {
            this.role = Role::WrittenEntry;
        }
        Ok(finished(this))
    }

    fn oneof(&mut self, outer: &mut Definition, fields: &mut Vec<Arc<Field>>) -> Result<(), String> {
        let (start, earlier) = (self.tokens.offset, fields.len());
        let name = self.heading()?.to_owned();
        let mut options = Vec::new();
        self.block(|parser| match parser.tokens.next {
            "option" => parser.option().map(|it| options.push(it)),
            _ => parser.field(outer, Block::Oneof).map(|it| fields.push(it)),
        })?;
        if fields.len() == earlier {
            return Err(self.tokens.fault_at(start, "a oneof must have a field"));
        }
        outer.oneofs.push((name, options));
        Ok(())
    }

    fn extend(&mut self, outer: &mut Definition) -> Result<(), String> {
        self.tokens.take();
        let name = Name::new(&self.tokens.name()?);
        let mut fields = Vec::new();
        self.block(|parser| parser.field(outer, Block::Extend).map(|it| fields.push(it)))?;
        if !fields.is_empty() {
            outer.extends.push((name, fields));
        }
        Ok(())
    }

    /// Adds the hidden message of a map or a group to `outer`.
    fn field(&mut self, outer: &mut Definition, block: Block) -> Result<Arc<Field>, String> {
        let start = self.tokens.offset;
        let label = match self.tokens.next.as_bytes() {
            b"optional" => Some(Label::Optional),
            b"required" => Some(Label::Required),
            b"repeated" => Some(Label::Repeated),
            _ => None,
        };
        if label.is_some() {
            self.tokens.take();
        }
        let type_name = self.tokens.name()?;
        let map = if type_name == "map" && self.tokens.accept("<") { Some(self.map_types()?) } else { None };
        let is_group = type_name == "group";
        let name = self.tokens.identifier()?;
        self.tokens.expect("=")?;
        let mut field = Field::new(name, self.number(FIELD_NUMBERS)?, label, kind(&type_name));
        field.options = self.bracketed_options()?;
        field.oneof = (block == Block::Oneof).then_some(outer.oneofs.len());
        if let Some(cause) = broken_rule(&field, block, outer.is_proto3, map.as_ref(), is_group) {
            return Err(self.tokens.fault_at(start, cause));
        }
        if is_group {
            let body = self.body(outer.inner(Role::Group, name)?)?;
            outer.nested.push(body.clone());
            field.name.make_ascii_lowercase();
            field.kind = Kind::Group(body);
        } else {
            self.tokens.expect(";")?;
        }
        if let Some(types) = map {
            let entry = hidden_entry(outer, name, types)?;
            field.label = Some(Label::Repeated);
            field.kind = Kind::Named(Name::new(&entry.name));
            outer.nested.push(finished(entry));
        }
        if !field.options.is_empty() {
            read_own_options(&mut field, outer.is_proto3)
                .map_err(|cause| self.tokens.fault_at(start, cause))?;
        }
        Ok(Arc::new(field))
    }

    fn map_types(&mut self) -> Result<[Kind; 2], String> {
        let key = kind(&self.tokens.name()?);
        self.tokens.expect(",")?;
        let value = kind(&self.tokens.name()?);
        self.tokens.expect(">")?;
        Ok([key, value])
    }

    fn service(&mut self) -> Result<Service, String> {
        let mut this = Service { name: self.heading()?.to_owned(), options: Vec::new(), methods: Vec::new() };
        self.block(|parser| match parser.tokens.next {
            "option" => parser.option().map(|it| this.options.push(it)),
            "rpc" => parser.method().map(|it| this.methods.push(it)),
            _ => Err(parser.tokens.expected("rpc or option")),
        })?;
        Ok(this)
    }

    fn method(&mut self) -> Result<Method, String> {
        let name = self.heading()?.to_owned();
        let request = self.method_message()?;
        self.tokens.expect("returns")?;
        let mut this = Method { name, messages: [request, self.method_message()?], options: Vec::new() };
        if !self.tokens.accept(";") {
            self.block(|parser| parser.option().map(|it| this.options.push(it)))?;
        }
        Ok(this)
    }

    fn method_message(&mut self) -> Result<(Name, bool), String> {
        self.tokens.expect("(")?;
        let is_stream = self.tokens.accept("stream");
        let name = Name::new(&self.tokens.name()?);
        self.tokens.expect(")")?;
        Ok((name, is_stream))
    }
}

fn kind(type_name: &str) -> Kind {
    Kind::Scalar(match type_name.as_bytes() {
        b"double" => Type::Double,
        b"float" => Type::Float,
        b"int32" => Type::Int32,
        b"int64" => Type::Int64,
        b"uint32" => Type::Uint32,
        b"uint64" => Type::Uint64,
        b"sint32" => Type::Sint32,
        b"sint64" => Type::Sint64,
        b"fixed32" => Type::Fixed32,
        b"fixed64" => Type::Fixed64,
        b"sfixed32" => Type::Sfixed32,
        b"sfixed64" => Type::Sfixed64,
        b"bool" => Type::Bool,
        b"string" => Type::String,
        b"bytes" => Type::Bytes,
        _ => return Kind::Named(Name::new(type_name)),
    })
}

fn broken_rule(
    field: &Field,
    block: Block,
    is_proto3: bool,
    map: Option<&[Kind; 2]>,
    is_group: bool,
) -> Option<&'static str> {
    Some(match (map, field.label) {
        _ if (19_000..20_000).contains(&field.number) => {
            "the numbers from 19000 to 19999 belong to Protobuf itself"
        }
        _ if is_group && is_proto3 => "proto3 has no groups",
        _ if is_group && !field.name.as_bytes()[0].is_ascii_uppercase() => {
            "a group's name begins with a capital"
        }
        (Some(_), _) if block != Block::Message => "a map can't be an extension or in a oneof",
        (Some(_), Some(_)) => "a map has no label",
        (Some([key, _]), _) if !is_key(key) => "a map's key must be an integer, a bool or a string",
        (_, Some(_)) if block == Block::Oneof => "a field in a oneof has no label",
        (_, Some(Label::Required)) if is_proto3 => "proto3 has no required fields",
        (_, Some(Label::Required)) if block == Block::Extend => "an extension can't be required",
        (None, None) if !is_proto3 && block != Block::Oneof => {
            "without `syntax = \"proto3\";` a field must be optional, required or repeated"
        }
        _ => return None,
    })
}

fn is_key(kind: &Kind) -> bool {
    matches!(kind, Kind::Scalar(key) if ![Type::Float, Type::Double, Type::Bytes].contains(key))
}

/// The message of the map `unit_prices` is `UnitPricesEntry`.
fn hidden_entry(outer: &Definition, map: &str, [key, value]: [Kind; 2]) -> Result<Definition, String> {
    let words = map.split('_').filter_map(|word| word.split_at_checked(1));
    let name = String::from_iter(words.map(|(first, rest)| first.to_ascii_uppercase() + rest)) + "Entry";
    let label = (!outer.is_proto3).then_some(Label::Optional);
    let fields = [Field::new("key", 1, label, key), Field::new("value", 2, label, value)];
    Ok(Definition {
        fields: Fields::new(fields.map(Arc::new).into()),
        ..outer.inner(Role::HiddenEntry, &name)?
    })
}

/// Whether the message says that it is a map's entry, and `map<>` can stand for it.
fn is_written_entry(message: &Definition) -> bool {
    Setting::is_true(&message.options, "map_entry")
        && message.fields.numbered(1).is_some_and(|key| is_key(&key.kind) && !key.is_repeated())
        && message.fields.numbered(2).is_some_and(|value| !value.is_repeated())
        && message.fields.list.len() == 2
        && message.nested.is_empty()
        && message.extends.is_empty()
}

/// `default` and `json_name` look like options, but belong to the field itself. They are printed last.
fn read_own_options(field: &mut Field, is_proto3: bool) -> Result<(), &'static str> {
    for name in ["default", "json_name"] {
        let is_meant = |it: &Setting| !it.is_extension && it.name.written == name;
        let Some(position) = field.options.iter().position(is_meant) else { continue };
        let setting = field.options.remove(position);
        if !setting.path.is_empty() || field.options.iter().any(is_meant) {
            return Err("a field has only one `default` and one `json_name`");
        }
        match &setting.value {
            Value::Text(bytes) if name == "json_name" && str::from_utf8(bytes).is_ok() => {}
            _ if name == "json_name" => return Err("`json_name` must be a string"),
            _ if is_proto3 => return Err("proto3 has no defaults"),
            _ if field.is_repeated() => return Err("a list or a map has no default"),
            value => {
                field.default = Some(default(&field.kind, value).ok_or("the default doesn't fit the type")?)
            }
        }
        field.options.push(setting);
    }
    Ok(())
}

/// A default as a descriptor has it.
fn default(kind: &Kind, value: &Value) -> Option<String> {
    let (scalar, word) = match (kind, value) {
        (Kind::Scalar(Type::String), Value::Text(bytes)) => return String::from_utf8(bytes.clone()).ok(),
        (Kind::Scalar(Type::Bytes), Value::Text(bytes)) => {
            return Some(bytes.iter().map(|byte| format!("\\{byte:03o}")).collect());
        }
        (Kind::Named(_), Value::Word(word)) => return Some(word.clone()),
        (Kind::Scalar(scalar), Value::Word(word)) => (scalar, word),
        _ => return None,
    };
    let range: RangeInclusive<i128> = match scalar {
        Type::Bool if word == "true" || word == "false" => return Some(word.clone()),
        Type::Float | Type::Double => return Some(float(word)?.to_string().to_ascii_lowercase()),
        Type::Int32 | Type::Sint32 | Type::Sfixed32 => i32::MIN.into()..=i32::MAX.into(),
        Type::Int64 | Type::Sint64 | Type::Sfixed64 => i64::MIN.into()..=i64::MAX.into(),
        Type::Uint32 | Type::Fixed32 => 0..=u32::MAX.into(),
        Type::Uint64 | Type::Fixed64 => 0..=u64::MAX.into(),
        _ => return None,
    };
    integer(word).filter(|it| range.contains(it)).map(|it| it.to_string())
}
