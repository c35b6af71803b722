//! Resolves the names of a file, and checks the rules for a new schema. Like Confluent's registry it accepts some things that
//! `protoc` refuses: options without a definition, built-in types without their import, and enums that lack a zero.

use super::model::{Definition, Field, File, Import, Kind, Name, NumberSet, Role, Setting};
use super::symbols::{Symbol, Symbols};
use crate::SCHEMA_BYTES_MAX;
use prost_types::field_descriptor_proto::Type;
use ringlog_base::{SortedMap, SortedSet};
use ringlog_payload::ProtobufShape;
use std::sync::Arc;

/// Limits the full names that are built for one file, because a short name may be looked for in many long scopes.
const SCOPE_BYTES_MAX: usize = 16 * SCHEMA_BYTES_MAX;

struct Linker<'a> {
    symbols: &'a mut Symbols,
    file: Arc<str>,
    is_new: bool,
    /// The files whose types may be used.
    visible: SortedSet<Arc<str>>,
    dependencies: Vec<(Import, String)>,
    extension_numbers: SortedMap<String, NumberSet>,
    scope_bytes: usize,
}

pub(super) fn link(file: File, symbols: &mut Symbols, is_new: bool) -> Result<File, String> {
    let mut seen = SortedSet::new();
    let exists = |(_, name): &&(Import, String)| symbols.file(name).is_some() && seen.insert(name.clone());
    let dependencies = Vec::from_iter(file.imports.iter().filter(exists).cloned());
    let mut visible = SortedSet::from_iter([file.name.clone()]);
    let mut pending = Vec::from_iter(&dependencies);
    while let Some(imported) = pending.pop().and_then(|(_, name)| symbols.file(name)) {
        if visible.insert(imported.name.clone()) {
            pending.extend(imported.dependencies.iter().filter(|(import, _)| *import == Import::Public));
        }
    }
    let (extension_numbers, name) = (SortedMap::new(), file.name.clone());
    let mut linker =
        Linker { symbols, file: name, is_new, visible, dependencies, extension_numbers, scope_bytes: 0 };

    let mut scopes = file.top.all_messages();
    scopes.push(&file.top);
    let mut declared = SortedSet::new();
    for definition in scopes.iter().flat_map(|scope| &scope.nested) {
        linker.demand(declared.insert(&definition.full_name), definition, "", "is defined twice")?;
        linker.count(definition.full_name.len())?;
        linker.symbols.add(definition.full_name.clone(), Symbol::Type(definition.clone()), &file.name);
    }
    for scope in &scopes {
        linker.declare_extensions(scope)?;
    }
    for definition in scopes.iter().flat_map(|scope| &scope.nested).chain([&file.top]) {
        linker.definition(definition)?;
    }
    for service in &file.services {
        linker.options(&file.top, &service.options)?;
        for method in &service.methods {
            linker.options(&file.top, &method.options)?;
            for (name, _) in &method.messages {
                linker.message(&file.top, &method.name, name)?;
            }
        }
    }
    Ok(File { dependencies: linker.dependencies, ..file })
}

impl Linker<'_> {
    fn demand(&self, holds: bool, scope: &Definition, member: &str, otherwise: &str) -> Result<(), String> {
        if holds || !self.is_new {
            return Ok(());
        }
        Err(format!("{} {otherwise}.", format!("{}.{member}", scope.full_name).trim_matches('.')))
    }

    fn count(&mut self, bytes: usize) -> Result<(), String> {
        self.scope_bytes += bytes;
        if self.scope_bytes > SCOPE_BYTES_MAX {
            return Err("The schema has too many names in long or deeply nested scopes.".to_owned());
        }
        Ok(())
    }

    /// Looks for the name from the innermost scope outwards. Returns the file that defines it.
    fn resolve(
        &mut self,
        scope: &Definition,
        name: &Name,
        is_type: bool,
    ) -> Result<Option<Arc<str>>, String> {
        let written = name.written.trim_start_matches('.');
        let mut scope = if name.written.starts_with('.') { "" } else { &scope.full_name };
        loop {
            let full_name = [scope, written].join(".");
            self.count(full_name.len())?;
            if let Some((symbol, file)) = self.symbols.get(&full_name)
                && matches!(symbol, Symbol::Type(_)) == is_type
            {
                name.full.get_or_init(|| full_name);
                return Ok(Some(file.clone()));
            }
            let Some((outer, _)) = scope.rsplit_once('.') else { return Ok(None) };
            scope = outer;
        }
    }

    fn resolve_type(&mut self, scope: &Definition, member: &str, name: &Name) -> Result<(), String> {
        let Some(file) = self.resolve(scope, name, true)? else {
            let cause =
                format!("has the type {}, which neither the schema nor a reference defines", name.written);
            return self.demand(false, scope, member, &cause);
        };
        if self.visible.insert(file.clone()) {
            let cause = format!("has the type {}, but the schema doesn't import {file}", name.written);
            self.demand(self.symbols.is_built_in(name.qualified()), scope, member, &cause)?;
            self.dependencies.push((Import::Plain, file.to_string()));
        }
        Ok(())
    }

    fn message(&mut self, scope: &Definition, member: &str, name: &Name) -> Result<(), String> {
        self.resolve_type(scope, member, name)?;
        let is_message = |it: &Definition| matches!(it.role, Role::Message | Role::Group);
        let holds = self.symbols.definition(name.qualified()).is_some_and(is_message);
        self.demand(holds, scope, member, "needs a message, not an enum or a map's entry")
    }

    fn options(&mut self, scope: &Definition, options: &[Setting]) -> Result<(), String> {
        for setting in options.iter().filter(|it| it.is_extension) {
            self.resolve(scope, &setting.name, false)?;
        }
        Ok(())
    }

    fn declare_extensions(&mut self, scope: &Definition) -> Result<(), String> {
        for (name, fields) in &scope.extends {
            self.message(scope, &fields[0].name, name)?;
            for field in fields {
                let Some(message) = self.symbols.definition(name.qualified()) else { break };
                let numbers = self.extension_numbers.entry(message.full_name.clone());
                let spans = message.extension_ranges.iter().flat_map(|(spans, _)| spans);
                let is_in_range = numbers.or_insert_with(|| NumberSet::new(spans)).contains(field.number);
                let cause = "has a number that the extended message doesn't declare with `extensions`";
                self.demand(is_in_range, scope, &field.name, cause)?;
                let full_name = format!("{}.{}", scope.full_name, field.name);
                self.count(full_name.len() + name.qualified().len())?;
                self.symbols.add(
                    full_name,
                    Symbol::Extension(name.qualified().to_owned(), field.clone()),
                    &self.file,
                );
            }
        }
        Ok(())
    }

    fn definition(&mut self, this: &Definition) -> Result<(), String> {
        let fields = &this.fields;
        let is_enum = this.role == Role::Enum;
        self.demand(!is_enum || !fields.list.is_empty(), this, "", "is an enum without values")?;
        let required = fields.list.iter().filter(|it| it.is_required()).count();
        self.demand(required <= ProtobufShape::REQUIRED_MAX, this, "", "has too many required fields")?;
        let [name, number] = fields.repetitions();
        if let Some(field) = name {
            self.demand(false, this, &field.name, "is defined twice")?;
        }
        if let Some(field) = number {
            self.demand(is_enum, this, &field.name, "has the number of another field")?;
        }
        for field in &fields.list {
            self.field(this, field, false)?;
        }
        for field in this.extends.iter().flat_map(|(_, fields)| fields) {
            self.field(this, field, true)?;
        }
        let ranges = this.extension_ranges.iter().map(|(_, options)| options);
        for options in this.oneofs.iter().map(|(_, options)| options).chain(ranges).chain([&this.options]) {
            self.options(this, options)?;
        }
        Ok(())
    }

    fn field(&mut self, scope: &Definition, field: &Field, is_extension: bool) -> Result<(), String> {
        self.options(scope, &field.options)?;
        if let Kind::Named(name) = &field.kind {
            self.resolve_type(scope, &field.name, name)?;
        }
        let mut is_number = !matches!(field.kind, Kind::Scalar(Type::String | Type::Bytes));
        if let Some(definition) = self.symbols.type_of(field) {
            is_number = definition.role == Role::Enum;
            let holds =
                field.default.as_ref().is_none_or(|it| is_number && definition.fields.named(it).is_some());
            self.demand(holds, scope, &field.name, "has a default that its type lacks")?;
            let holds = !definition.is_entry() || field.is_repeated() && !is_extension;
            self.demand(holds, scope, &field.name, "has a map's entry as its type, but is no map")?;
        }
        let holds = !Setting::is_true(&field.options, "packed") || is_number && field.is_repeated();
        self.demand(holds, scope, &field.name, "is packed, but is no list of numbers")
    }
}
