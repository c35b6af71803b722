//! Looks up in the text or in the bytes what a `FileDescriptorProto` has lost.

use super::model::{Setting, Value};
use super::option_bytes::OptionDecoder;
use super::options::{parse_setting, parse_value};
use super::tokens::{Tokens, fault_at, is_quoted};
use super::wire::{Place, RawFields, split};
use prost_types::source_code_info::Location;

const UNINTERPRETED_OPTION: i32 = 999;

pub(super) struct Text<'a> {
    pub(super) text: &'a str,
    pub(super) line_starts: Vec<usize>,
    pub(super) statement_ends: Vec<usize>,
}

/// A part of a file.
pub(super) enum Origin<'a> {
    /// The locations are sorted by path, and their first `steps` numbers lead to this part.
    Text {
        text: &'a Text<'a>,
        locations: &'a [Location],
        steps: usize,
    },
    Descriptor {
        fields: RawFields<'a>,
        decoder: &'a OptionDecoder<'a>,
    },
}

impl<'a> Origin<'a> {
    /// An element of a repeated field.
    pub(super) fn child(&self, number: i32, index: usize) -> Self {
        match self {
            Origin::Text { .. } => self.step(number).step(index as i32),
            Origin::Descriptor { fields, decoder } => {
                let bytes = fields.get(&number).and_then(|values| values.get(index)).copied();
                Origin::Descriptor { fields: split(bytes.unwrap_or_default()), decoder }
            }
        }
    }

    pub(super) fn step(&self, number: i32) -> Self {
        let Origin::Text { text, locations, steps } = *self else { return self.child(number, 0) };
        let start = locations.partition_point(|it| it.path.len() == steps || it.path[steps] < number);
        let count = locations[start..].partition_point(|it| it.path[steps] == number);
        Origin::Text { text, locations: &locations[start..][..count], steps: steps + 1 }
    }

    /// The offset and the text of this part.
    pub(super) fn written(&self) -> Option<(usize, &'a str)> {
        let Origin::Text { text, locations, steps } = *self else { return None };
        let span = &locations.first().filter(|it| it.path.len() == steps)?.span;
        let offset = |line: i32, column: i32| Some(text.line_starts.get(line as usize)? + column as usize);
        let (start, end) = match span[..] {
            [line, first, end] => (offset(line, first)?, offset(line, end)?),
            [line, first, end_line, end] => (offset(line, first)?, offset(end_line, end)?),
            _ => return None,
        };
        Some((start, text.text.get(start..end)?))
    }

    /// The number of the statement that has this part.
    pub(super) fn statement(&self) -> Option<usize> {
        let Origin::Text { text, .. } = self else { return None };
        let (offset, _) = self.written()?;
        Some(text.statement_ends.partition_point(|end| *end <= offset))
    }

    pub(super) fn value(&self) -> Option<Value> {
        parse_value(&mut Tokens::new(self.written()?.1), 0)
    }

    /// The string that this part has after its keywords.
    pub(super) fn string(&self) -> Option<String> {
        let mut tokens = Tokens::new(self.written()?.1);
        while !is_quoted(tokens.peek()) {
            tokens.next()?;
        }
        let Value::Text(bytes) = parse_value(&mut tokens, 0)? else { return None };
        String::from_utf8(bytes).ok()
    }

    /// `depth` is the number of braces around the options.
    pub(super) fn options(&self, place: Place, depth: usize) -> Result<Vec<Setting>, String> {
        match self {
            Origin::Text { text, .. } => {
                let options = self.step(place.number).step(UNINTERPRETED_OPTION);
                let parse = |(offset, written)| {
                    let cause = "the option is malformed or nested too deeply";
                    parse_setting(written, depth).ok_or_else(|| fault_at(text.text, offset, cause))
                };
                (0..).map_while(|index| options.step(index).written()).map(parse).collect()
            }
            Origin::Descriptor { fields, decoder } => match fields.get(&place.number) {
                Some(parts) => decoder.settings(place, &parts.concat()),
                None => Ok(Vec::new()),
            },
        }
    }
}
