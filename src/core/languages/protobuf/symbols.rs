//! The files, types and extensions that a schema can use, by their full names.

use super::model::{Definition, Field, File, Kind};
use super::{link, parse};
use ringlog_base::SortedMap;
use std::sync::{Arc, LazyLock};

/// Confluent's registry has these files, so its serializers don't register them as references.
static BUILT_IN: LazyLock<Symbols> = LazyLock::new(|| {
    let mut symbols = Symbols::default();
    for part in include_str!("built_in.proto").split("\n// File ").skip(1) {
        let (name, text) = part.split_once('\n').expect("a name has its own line");
        let file = parse::file(name, text).and_then(|file| link::link(file, &mut symbols, false));
        symbols.add_file(file.expect("the built-in files are valid"));
    }
    symbols
});

pub(super) enum Symbol {
    Type(Arc<Definition>),
    /// With the full name of the extended message.
    Extension(String, Arc<Field>),
}

#[derive(Default)]
pub(super) struct Symbols {
    files: SortedMap<Arc<str>, File>,
    /// With the name of the file.
    names: SortedMap<String, (Symbol, Arc<str>)>,
    /// The extensions' names by message and number.
    extensions: SortedMap<(String, i32), String>,
    /// Counts where nothing else has the name.
    built_in: Option<&'static Symbols>,
}

impl Symbols {
    pub(super) fn with_built_ins() -> Self {
        Symbols { built_in: Some(&BUILT_IN), ..Symbols::default() }
    }

    pub(super) fn add_file(&mut self, file: File) {
        self.files.insert(file.name.clone(), file);
    }

    pub(super) fn add(&mut self, full_name: String, symbol: Symbol, file: &Arc<str>) {
        if let Symbol::Extension(message, field) = &symbol {
            self.extensions.insert((message.clone(), field.number), full_name.clone());
        }
        self.names.insert(full_name, (symbol, file.clone()));
    }

    pub(super) fn file(&self, name: &str) -> Option<&File> {
        self.files.get(name).or_else(|| self.built_in?.file(name))
    }

    pub(super) fn references(&self) -> impl Iterator<Item = &File> {
        self.files.values()
    }

    pub(super) fn is_built_in(&self, full_name: &str) -> bool {
        !self.names.contains_key(full_name)
    }

    pub(super) fn get(&self, full_name: &str) -> Option<&(Symbol, Arc<str>)> {
        self.names.get(full_name).or_else(|| self.built_in?.get(full_name))
    }

    pub(super) fn definition(&self, full_name: &str) -> Option<&Definition> {
        match self.get(full_name)? {
            (Symbol::Type(definition), _) => Some(definition),
            (Symbol::Extension(..), _) => None,
        }
    }

    /// The message or the enum of a field.
    pub(super) fn type_of<'a>(&'a self, field: &'a Field) -> Option<&'a Definition> {
        match &field.kind {
            Kind::Scalar(_) => None,
            Kind::Named(name) => self.definition(name.full.get()?),
            Kind::Group(body) => Some(body),
        }
    }

    pub(super) fn extension(&self, message: &str, full_name: &str) -> Option<&Field> {
        match self.get(full_name)? {
            (Symbol::Extension(extended, field), _) if extended == message => Some(field),
            _ => None,
        }
    }

    pub(super) fn numbered_extension(&self, message: &str, number: i32) -> Option<(&str, &Field)> {
        match self.extensions.get(&(message.to_owned(), number)) {
            Some(name) => Some((name, self.extension(message, name)?)),
            None => self.built_in?.numbered_extension(message, number),
        }
    }
}
