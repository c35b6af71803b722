//! Confluent's text of a file. Its hash is the GUID, so every blank line and space counts.

use super::model::{
    Definition, FIELD_NUMBER_MAX, Field, File, Import, Kind, Name, Role, Service, Setting, Span, Value,
    keyword,
};
use super::options::normalize;
use super::symbols::Symbols;
use super::tokens::ESCAPES;
use super::wire::Place;
use ringlog_base::{Order as _, SortedMap};
use std::sync::Arc;

struct Printer<'a> {
    symbols: &'a Symbols,
    is_normal: bool,
    out: String,
    depth: usize,
}

pub(super) fn text(file: &File, symbols: &Symbols, is_normal: bool) -> String {
    let mut printer = Printer { symbols, is_normal, out: String::new(), depth: 0 };
    printer.file(file);
    printer.out
}

impl Printer<'_> {
    /// Also a blank line is indented.
    fn put(&mut self, text: &str) {
        if self.out.ends_with('\n') {
            self.out += &"  ".repeat(self.depth);
        }
        self.out += text;
    }

    /// A line break in the outer block, and then the items. So the first section ends the line of the opening brace, and each
    /// later one follows a blank line.
    fn section<T>(&mut self, items: impl IntoIterator<Item = T>, print: impl FnMut(&mut Self, T)) {
        let mut items = items.into_iter().peekable();
        if items.peek().is_some() {
            self.put("\n");
        }
        self.indented(items, print);
    }

    fn indented<T>(&mut self, items: impl IntoIterator<Item = T>, mut print: impl FnMut(&mut Self, T)) {
        self.depth += 1;
        for item in items {
            print(self, item);
        }
        self.depth -= 1;
    }

    /// The same as `section`, outside of all blocks.
    fn top_section<T>(&mut self, items: impl IntoIterator<Item = T>, mut print: impl FnMut(&mut Self, T)) {
        for (index, item) in items.into_iter().enumerate() {
            if index == 0 {
                self.put("\n");
            }
            print(self, item);
        }
    }

    /// Items between brackets, each on its own line.
    fn list<T>(&mut self, brackets: [&str; 2], items: &[T], print: impl Fn(&mut Self, &T)) {
        self.put(brackets[0]);
        self.put("\n");
        self.indented(items.iter().enumerate(), |this, (index, item)| {
            print(this, item);
            this.put(if index + 1 < items.len() { ",\n" } else { "\n" });
        });
        self.put(brackets[1]);
    }

    fn file(&mut self, file: &File) {
        if let Some(syntax) = &file.syntax
            && (!self.is_normal || file.top.is_proto3)
        {
            self.put(&format!("syntax = \"{syntax}\";\n"));
        }
        if !file.top.name.is_empty() {
            self.put(&format!("package {};\n", file.top.name));
        }
        let mut imports = Vec::from_iter(file.imports.iter().enumerate());
        imports.order_by_key(|&(index, (import, name))| (*import, self.is_normal.then_some(name), index));
        self.top_section(imports, |this, (_, (import, name))| {
            let kind = match import {
                Import::Plain => "",
                Import::Public => "public ",
                Import::Weak => "weak ",
            };
            this.put(&format!("import {kind}{};\n", quoted(name.as_bytes())));
        });
        self.with_options(Place::FILE, &file.top.options, |this, options| {
            this.top_section(options, Self::statement)
        });
        self.top_section(self.written_types(&file.top), Self::definition);
        self.top_section(self.extends(&file.top), Self::extend);
        self.top_section(&file.services, Self::service);
    }

    fn written_types<'d>(&self, outer: &'d Definition) -> Vec<&'d Definition> {
        let is_written = |role| {
            matches!(role, Role::Message | Role::Enum) || role == Role::WrittenEntry && !self.is_normal
        };
        outer.nested.iter().filter(|it| is_written(it.role)).map(|it| &**it).collect()
    }

    fn name<'n>(&self, name: &'n Name) -> &'n str {
        if self.is_normal { name.qualified() } else { &name.written }
    }

    fn ordered<'f>(&self, fields: impl IntoIterator<Item = &'f Arc<Field>>) -> Vec<&'f Field> {
        let mut fields = Vec::from_iter(fields.into_iter().map(|it| &**it));
        if self.is_normal {
            fields.order_by_key(|&field| (field.number, &field.name));
        }
        fields
    }

    fn definition(&mut self, this: &Definition) {
        if this.role != Role::Enum {
            self.put(&format!("message {}", this.name));
            return self.body(this);
        }
        self.put(&format!("enum {} {{\n", this.name));
        self.indented(self.statements(&this.reserved, |spans| spans), |printer, (spans, _)| {
            printer.put(&format!("reserved {};\n", spans_text(spans, i32::MAX)));
        });
        self.with_options(Place::ENUM, &this.options, |printer, options| {
            printer.indented(options, Self::statement)
        });
        self.indented(self.ordered(&this.fields.list), |printer, value| {
            printer.put(&format!("{} = {}", value.name, value.number));
            printer.bracketed(Place::VALUE, &value.options);
            printer.put(";\n");
        });
        self.put("}\n");
    }

    fn body(&mut self, message: &Definition) {
        self.put(" {");
        self.section(self.statements(&message.reserved, |spans| spans), |this, (spans, _)| {
            this.put(&format!("reserved {};\n", spans_text(spans, FIELD_NUMBER_MAX)));
        });
        self.option_section(Place::MESSAGE, &message.options);
        let mut plain = Vec::new();
        let mut oneofs = Vec::from_iter(message.oneofs.iter().map(|oneof| (oneof, Vec::new())));
        for field in self.ordered(&message.fields.list) {
            field.oneof.map_or(&mut plain, |index| &mut oneofs[index].1).push(field);
        }
        oneofs.retain(|(_, fields)| !fields.is_empty());
        if self.is_normal {
            oneofs.order_by_key(|(_, fields)| fields[0].number);
        }
        let is_group = |field: &&&Field| matches!(field.kind, Kind::Group(_));
        self.section(plain.iter().filter(|it| !is_group(it)).copied(), Self::field);
        self.section(oneofs, |this, ((name, options), fields)| {
            this.put(&format!("oneof {name} {{"));
            this.option_section(Place::ONEOF, options);
            this.section(fields.iter().filter(|it| !is_group(it)).copied(), Self::field);
            this.section(fields.iter().filter(is_group).copied(), Self::field);
            this.put("}\n");
        });
        self.section(plain.iter().filter(is_group).copied(), Self::field);
        self.section(
            self.statements(&message.extension_ranges, |it| &it.0),
            |this, (spans, (_, options))| {
                this.put(&format!("extensions {}", spans_text(spans, FIELD_NUMBER_MAX)));
                this.bracketed(Place::RANGE, options);
                this.put(";\n");
            },
        );
        self.section(self.extends(message), Self::extend);
        self.section(self.written_types(message), Self::definition);
        self.put("}\n");
    }

    /// The normal form has one statement for each span.
    fn statements<'s, T>(&self, written: &'s [T], spans: fn(&T) -> &Vec<Span>) -> Vec<(&'s [Span], &'s T)> {
        if !self.is_normal {
            return written.iter().map(|it| (&spans(it)[..], it)).collect();
        }
        let mut single =
            Vec::from_iter(written.iter().flat_map(|it| spans(it).chunks(1).map(move |span| (span, it))));
        single.order_by_key(|&(span, _)| span);
        single
    }

    fn field(&mut self, field: &Field) {
        let label = field.label.map(|it| keyword(it.as_str_name()) + " ").unwrap_or_default();
        if let Kind::Group(body) = &field.kind {
            self.put(&format!("{label}group {} = {}", body.name, field.number));
            // A descriptor has the JSON name of every field, and a group's follows from its name.
            if field.options.iter().any(|it| it.name.written != "json_name") {
                self.bracketed(Place::FIELD, &field.options);
            }
            return self.body(body);
        }
        let is_map = |it: &&Definition| it.role == Role::HiddenEntry || it.is_entry() && self.is_normal;
        let kind = match self.symbols.type_of(field).filter(is_map) {
            Some(entry) if field.is_repeated() => {
                let [key, value] = [1, 2].map(|it| entry.fields.numbered(it).map(|it| self.type_name(it)));
                format!("map<{}, {}>", key.unwrap_or_default(), value.unwrap_or_default())
            }
            _ => label + &self.type_name(field),
        };
        self.put(&format!("{kind} {} = {}", field.name, field.number));
        self.bracketed(Place::FIELD, &field.options);
        self.put(";\n");
    }

    fn type_name(&self, field: &Field) -> String {
        match &field.kind {
            Kind::Scalar(scalar) => keyword(scalar.as_str_name()),
            Kind::Named(name) => self.name(name).to_owned(),
            Kind::Group(body) => body.name.clone(),
        }
    }

    /// The normal form has one block for each extended message.
    fn extends<'d>(&self, outer: &'d Definition) -> Vec<(&'d str, Vec<&'d Arc<Field>>)> {
        let mut blocks: Vec<(&str, Vec<_>)> = Vec::new();
        let mut positions = SortedMap::new();
        for (name, fields) in &outer.extends {
            let position = *positions.entry(self.name(name)).or_insert(blocks.len());
            match blocks.get_mut(position) {
                Some((_, earlier)) if self.is_normal => earlier.extend(fields),
                _ => blocks.push((self.name(name), fields.iter().collect())),
            }
        }
        blocks
    }

    fn extend(&mut self, (name, fields): (&str, Vec<&Arc<Field>>)) {
        self.put(&format!("extend {name} {{"));
        self.section(self.ordered(fields), Self::field);
        self.put("}\n");
    }

    fn service(&mut self, service: &Service) {
        self.put(&format!("service {} {{", service.name));
        self.option_section(Place::SERVICE, &service.options);
        self.section(&service.methods, |this, method| {
            let [request, response] = method.messages.each_ref().map(|(name, is_stream)| {
                format!("{}{}", if *is_stream { "stream " } else { "" }, this.name(name))
            });
            this.put(&format!("rpc {} ({request}) returns ({response})", method.name));
            if !method.options.is_empty() {
                this.put(" {");
                this.option_section(Place::METHOD, &method.options);
                this.put("}");
            }
            this.put(";\n");
        });
        self.put("}\n");
    }

    fn with_options(&mut self, place: Place, options: &[Setting], print: fn(&mut Self, &[Setting])) {
        if self.is_normal {
            print(self, &normalize(self.symbols, place, options))
        } else {
            print(self, options)
        }
    }

    fn option_section(&mut self, place: Place, options: &[Setting]) {
        self.with_options(place, options, |this, options| this.section(options, Self::statement));
    }

    fn bracketed(&mut self, place: Place, options: &[Setting]) {
        self.with_options(place, options, |this, options| match options {
            [] => {}
            [only] => {
                this.put(" [");
                this.setting(only);
                this.put("]");
            }
            several => this.list([" [", "]"], several, Self::setting),
        });
    }

    fn statement(&mut self, setting: &Setting) {
        self.put("option ");
        self.setting(setting);
        self.put(";\n");
    }

    fn setting(&mut self, setting: &Setting) {
        let name = &setting.name.written;
        self.put(&if setting.is_extension { format!("({name})") } else { name.clone() });
        for part in &setting.path {
            self.put(&format!(".{part}"));
        }
        self.put(" = ");
        self.value(&setting.value);
    }

    fn value(&mut self, value: &Value) {
        match value {
            Value::Word(word) => self.put(word),
            Value::Text(bytes) => self.put(&quoted(bytes)),
            Value::List(values) => self.list(["[", "]"], values, Self::value),
            Value::Map(entries) => self.list(["{", "}"], entries, |this, (key, value)| {
                this.put(&format!("{key}: "));
                this.value(value);
            }),
        }
    }
}

fn spans_text(spans: &[Span], max: i32) -> String {
    let text = |span: &Span| match *span {
        Span::Numbers(first, last) if first == last => first.to_string(),
        Span::Numbers(first, last) if last >= max => format!("{first} to max"),
        Span::Numbers(first, last) => format!("{first} to {last}"),
        Span::Name(ref name) => quoted(name.as_bytes()),
    };
    Vec::from_iter(spans.iter().map(text)).join(", ")
}

fn quoted(bytes: &[u8]) -> String {
    let mut text = String::from('"');
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            if !matches!(character, '\0'..' ' | '"' | '\'' | '\\' | '\x7f') {
                text.push(character);
            } else if let Some((letter, _)) = ESCAPES.iter().find(|it| char::from(it.1) == character) {
                text.extend(['\\', char::from(*letter)]);
            } else {
                text += &format!("\\{:03o}", u32::from(character));
            }
        }
        text.extend(chunk.invalid().iter().map(|byte| format!("\\{byte:03o}")));
    }
    text + "\""
}
