//! The rules for the properties of objects. An object is open if it allows any further property, closed if it allows none,
//! and partially open if `additionalProperties` or `patternProperties` gives them a schema.

use super::advice::{
    ADDED_TO_OPEN, CLOSED, DEPENDENCY, KEYWORD, NOT_COVERED, PATTERN_PROPERTY, REMOVED_FROM_CLOSED, REQUIRED,
    REQUIRED_IN_OPEN, REQUIRED_WITH_DEFAULT,
};
use super::comparison::{Comparison, Fit, Step};
use super::model::{Property, Schema, Typed};
use super::rules::Sides;

impl<'a> Comparison<'a> {
    pub(super) fn objects(&mut self, sides: Sides<'a>) {
        let Sides { reader, ours, writer, theirs } = sides;
        let removed = theirs.properties.keys().filter(|name| !ours.properties.contains_key(*name));
        for name in ours.properties.keys().chain(removed) {
            if !self.spend(ours.patterns.len() + theirs.patterns.len()) {
                return;
            }
            let faults = self.fault_count();
            match (ours.properties.get(name), theirs.properties.get(name)) {
                (Some(read), Some(written)) => {
                    self.descend(Step::Property(name), reader.at(read.schema), writer.at(written.schema));
                }
                (Some(read), None) => self.added(sides, name, read),
                (None, Some(written)) => self.removed(sides, name, writer.at(written.schema)),
                (None, None) => {}
            }
            if self.fault_count() == faults && !(ours.patterns.is_empty() && theirs.patterns.is_empty()) {
                self.doubt_name(sides, name);
            }
        }
        for name in ours.required.difference(&theirs.required) {
            self.newly_required(sides, name);
        }
        self.rest(reader.at(ours.rest), writer.at(theirs.rest));
        self.doubt_patterns(sides);
        self.doubt("propertyNames", reader.at(ours.property_names), writer.at(theirs.property_names));
        self.dependencies(sides);
    }

    /// The schema of the first pattern that may match the name.
    fn by_pattern(&mut self, object: Schema<'a>, typed: &'a Typed, name: &str) -> Option<Schema<'a>> {
        let found =
            typed.patterns.iter().find(|(pattern, _)| self.matcher.matches(pattern, name) != Some(false));
        found.map(|(_, id)| object.at(*id))
    }

    fn added(
        &mut self,
        Sides { reader, ours, writer, theirs }: Sides<'a>,
        name: &'a str,
        property: &Property,
    ) {
        let step = Step::Property(name);
        let read = reader.at(property.schema);
        let rest = writer.at(theirs.rest);
        if is_open(writer, theirs) && !read.is_anything() {
            let (fit, rule) = if !ours.required.contains(name) {
                (Fit::Lenient, "OPTIONAL_PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL")
            } else if property.has_default {
                (Fit::Lenient, "REQUIRED_PROPERTY_WITH_DEFAULT_ADDED_TO_OPEN_CONTENT_MODEL")
            } else {
                (Fit::Broken, "REQUIRED_PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL")
            };
            let advice = if fit == Fit::Broken { &REQUIRED_IN_OPEN } else { &ADDED_TO_OPEN };
            self.report(fit, rule, advice).about(name).at(step, Some(read), None);
        } else if let Some(cover) =
            self.by_pattern(writer, theirs, name).or((!rest.is_anything()).then_some(rest))
        {
            self.covered("PROPERTY_ADDED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL", name, read, cover);
        }
    }

    fn removed(&mut self, Sides { reader, ours, .. }: Sides<'a>, name: &'a str, written: Schema<'a>) {
        let rest = reader.at(ours.rest);
        match self.by_pattern(reader, ours, name) {
            None if rest.is_nothing() && !written.is_nothing() => {
                let fault = self.report(
                    Fit::Lenient,
                    "PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL",
                    &REMOVED_FROM_CLOSED,
                );
                fault.about(name).at(Step::Property(name), None, Some(written));
            }
            cover => {
                let rule = "PROPERTY_REMOVED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL";
                self.covered(rule, name, cover.unwrap_or(rest), written);
            }
        }
    }

    fn covered(&mut self, rule: &'static str, name: &'a str, read: Schema<'a>, written: Schema<'a>) {
        let fit = self.fit(read, written);
        if fit != Fit::Full {
            self.report(fit, rule, &NOT_COVERED).about(name).at(
                Step::Property(name),
                Some(read),
                Some(written),
            );
        }
    }

    fn newly_required(&mut self, Sides { reader, ours, writer, theirs }: Sides<'a>, name: &'a str) {
        let read = ours.properties.get(name);
        let written = theirs.properties.get(name).map(|property| writer.at(property.schema));
        let fault = match read {
            Some(property) if property.has_default => self.warn(&REQUIRED_WITH_DEFAULT),
            Some(_) if written.is_some() => self.refuse("REQUIRED_ATTRIBUTE_ADDED", &REQUIRED),
            Some(_) if !is_open(writer, theirs) => {
                self.refuse("REQUIRED_PROPERTY_ADDED_TO_UNOPEN_CONTENT_MODEL", &REQUIRED)
            }
            // `added` has refused it.
            Some(property) if !reader.at(property.schema).is_anything() => return,
            _ => self.warn(&REQUIRED),
        };
        fault.about(name).at(Step::Property(name), read.map(|property| reader.at(property.schema)), written);
    }

    fn rest(&mut self, read: Schema<'a>, written: Schema<'a>) {
        if read.is_nothing() && !written.is_nothing() {
            self.report(Fit::Lenient, "ADDITIONAL_PROPERTIES_REMOVED", &CLOSED);
        } else if written.is_anything() && !read.is_anything() {
            let fault = self.report(Fit::Lenient, "ADDITIONAL_PROPERTIES_NARROWED", &KEYWORD);
            fault.about("additionalProperties").at(Step::Property("*"), Some(read), Some(written));
        } else {
            self.descend(Step::Property("*"), read, written);
        }
    }

    /// A property must fit every pattern that matches its name, though Confluent's registry looks at one at most.
    fn doubt_name(&mut self, Sides { reader, ours, writer, theirs }: Sides<'a>, name: &'a str) {
        let promised = self.applicable(writer, theirs, name, |matches| matches == Some(true));
        for (pattern, read) in self.applicable(reader, ours, name, |matches| matches != Some(false)) {
            // `doubt_patterns` compares the patterns that both have.
            let is_shared = pattern.is_some_and(|pattern| theirs.patterns.contains_key(pattern));
            if !is_shared && self.spend(0) && !promised.iter().any(|(_, written)| self.fits(read, *written)) {
                let written = promised.first().map(|(_, written)| *written);
                return self.warn(&NOT_COVERED).about(name).at(Step::Property(name), Some(read), written);
            }
        }
    }

    /// The schemas for a property, each with its pattern. `counts` decides about matches that can't be told.
    fn applicable(
        &mut self,
        object: Schema<'a>,
        typed: &'a Typed,
        name: &str,
        counts: fn(Option<bool>) -> bool,
    ) -> Vec<(Option<&'a String>, Schema<'a>)> {
        let mut schemas = Vec::from_iter(typed.properties.get(name).map(|it| (None, object.at(it.schema))));
        let mut is_rest = Some(schemas.is_empty());
        for (pattern, id) in &typed.patterns {
            let matches = self.matcher.matches(pattern, name);
            if counts(matches) {
                schemas.push((Some(pattern), object.at(*id)));
            }
            if matches != Some(false) && is_rest != Some(false) {
                is_rest = matches.map(|_| false);
            }
        }
        if counts(is_rest) {
            schemas.push((None, object.at(typed.rest)));
        }
        schemas
    }

    /// Two different patterns are assumed to share names.
    fn doubt_patterns(&mut self, Sides { reader, ours, writer, theirs }: Sides<'a>) {
        for (pattern, id) in &ours.patterns {
            let sources = match theirs.patterns.get(pattern) {
                Some(same) => vec![*same],
                None if !self.spend(theirs.patterns.len()) => return,
                None => theirs.patterns.values().copied().chain([theirs.rest]).collect(),
            };
            self.doubt_pattern(pattern, reader.at(*id), &writer.all_at(&sources));
        }
        for (pattern, id) in &theirs.patterns {
            if !ours.patterns.contains_key(pattern) {
                self.doubt_pattern(pattern, reader.at(ours.rest), &[writer.at(*id)]);
            }
        }
    }

    fn doubt_pattern(&mut self, pattern: &'a str, read: Schema<'a>, sources: &[Schema<'a>]) {
        if let Some(written) = sources.iter().find(|written| !self.fits(read, **written)) {
            self.warn(&PATTERN_PROPERTY).about(pattern).at(Step::Property("*"), Some(read), Some(*written));
        }
    }

    fn dependencies(&mut self, Sides { reader, ours, writer, theirs }: Sides<'a>) {
        for (name, needed) in &ours.dependent_names {
            let written = theirs.dependent_names.get(name);
            if !self.spend(needed.len() + written.map_or(0, |names| names.len())) {
                return;
            }
            let rule = match written {
                None => "DEPENDENCY_ARRAY_ADDED",
                Some(written) if needed.is_subset(written) => continue,
                Some(written) if written.is_subset(needed) => "DEPENDENCY_ARRAY_EXTENDED",
                Some(_) => "DEPENDENCY_ARRAY_CHANGED",
            };
            self.refuse(rule, &DEPENDENCY).about(name);
        }
        for (name, id) in &ours.dependent_schemas {
            match theirs.dependent_schemas.get(name) {
                Some(written) => self.descend(Step::Stay, reader.at(*id), writer.at(*written)),
                None => _ = self.refuse("DEPENDENCY_SCHEMA_ADDED", &DEPENDENCY).about(name),
            }
        }
    }
}

fn is_open(object: Schema<'_>, typed: &Typed) -> bool {
    typed.patterns.is_empty() && object.at(typed.rest).is_anything()
}
