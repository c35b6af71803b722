//! Protobuf, as text or as a descriptor in base64. Both become one model, which keeps what Confluent's text shows.

mod compare;
mod convert;
mod faults;
mod link;
mod model;
mod option_bytes;
mod options;
mod parse;
mod print;
mod serialize;
mod shape;
mod symbols;
#[cfg(test)]
mod tests;
mod tokens;
mod wire;

use crate::{Finding, Form, Language, SCHEMA_BYTES_MAX, Source};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use model::File;
use ringlog_base::SortedSet;
use ringlog_payload::ProtobufShape;
use symbols::Symbols;

/// Limits a name with its package and enclosing types, because each member repeats them.
const NAME_BYTES_MAX: usize = 1024;

const NO_EDITIONS: &str = "Only proto2 and proto3 are supported, and no editions.";

pub struct Protobuf {
    file: File,
    /// Has the references.
    symbols: Symbols,
}

impl Language for Protobuf {
    fn parse(source: &Source, is_new: bool) -> Result<Self, String> {
        let ((_, text), references) = source.files.split_last().ok_or("The schema is missing.")?;
        let mut symbols = Symbols::with_built_ins();
        for (name, text) in references {
            let file = read(name, text, &mut symbols, false);
            symbols.add_file(file.map_err(|why| format!("In the reference {name}: {why}"))?);
        }
        Ok(Protobuf { file: read(Self::OWN_FILE, text, &mut symbols, is_new)?, symbols })
    }

    fn print(&self, form: Form) -> String {
        match form {
            Form::Stored | Form::Likeness | Form::Resolved => print::text(&self.file, &self.symbols, false),
            Form::Imported => {
                let text = self.print(Form::Stored);
                let lines = text.lines().map(str::trim);
                Vec::from_iter(lines.filter(|line| !["", "option map_entry = true;"].contains(line)))
                    .join("\n")
            }
            Form::Normalized => print::text(&self.file, &self.symbols, true),
            Form::Serialized => STANDARD.encode(serialize::descriptor(&self.file, &self.symbols)),
        }
    }

    fn compare(reader: &Self, writer: &Self) -> Vec<Finding> {
        compare::findings(reader, writer)
    }
}

impl Protobuf {
    /// The name of the schema's own file, as in Confluent's descriptors.
    pub const OWN_FILE: &str = "default";

    #[must_use]
    pub fn shape(&self) -> ProtobufShape {
        shape::compile(&self.file, &self.symbols)
    }

    /// The full names of the file's own messages, with which `ProtobufShape::messages` begins.
    #[must_use]
    pub fn message_names(&self) -> Vec<&str> {
        self.file.top.all_messages().into_iter().map(|it| it.shown_name()).collect()
    }

    /// The name and the encoded descriptor of each reference, each built-in file that is needed, and the schema itself. Each
    /// follows its imports.
    #[must_use]
    pub fn descriptors(&self) -> Vec<(&str, Vec<u8>)> {
        let mut files = Vec::new();
        let mut seen = SortedSet::new();
        for file in self.symbols.references().chain([&self.file]) {
            self.collect_files(file, &mut seen, &mut files);
        }
        files.iter().map(|file| (&*file.name, serialize::descriptor(file, &self.symbols))).collect()
    }

    fn collect_files<'a>(&'a self, file: &'a File, seen: &mut SortedSet<&'a str>, files: &mut Vec<&'a File>) {
        if seen.insert(&file.name) {
            for dependency in file.dependencies.iter().filter_map(|(_, name)| self.symbols.file(name)) {
                self.collect_files(dependency, seen, files);
            }
            files.push(file);
        }
    }
}

/// Parses a file, and adds its names to `symbols`.
fn read(name: &str, text: &str, symbols: &mut Symbols, is_new: bool) -> Result<File, String> {
    let text = text.trim_start_matches('\u{feff}');
    let file = match STANDARD.decode(text.trim()) {
        // The registry keeps the text, so that is what must be valid.
        Ok(bytes) => parse::file(name, &descriptor_text(name, &bytes, symbols)?)
            .map_err(|why| format!("In the descriptor's text: {why}"))?,
        Err(_) => parse::file(name, text)?,
    };
    link::link(file, symbols, is_new)
}

fn descriptor_text(name: &str, bytes: &[u8], symbols: &mut Symbols) -> Result<String, String> {
    let mut file = convert::from_descriptor(name, bytes, symbols)?;
    // A descriptor may define the options that it uses, so only a second reading has them all.
    if file.top.all_messages().into_iter().chain([&file.top]).any(|it| !it.extends.is_empty()) {
        link::link(file, symbols, false)?;
        file = convert::from_descriptor(name, bytes, symbols)?;
    }
    let text = print::text(&file, symbols, false);
    if text.len() > SCHEMA_BYTES_MAX {
        return Err(format!("The descriptor's text is larger than {} MiB.", SCHEMA_BYTES_MAX >> 20));
    }
    Ok(text)
}
