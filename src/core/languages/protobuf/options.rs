//! Parses options, and brings them into their normal form.

use super::model::{Definition, Field, Name, Setting, Value};
use super::symbols::Symbols;
use super::tokens::{Tokens, is_identifier, is_quoted};
use super::wire::Place;
use crate::DEPTH_MAX;
use crate::avro::numbers::double;
use ringlog_base::{Order as _, SortedMap};

/// Reads `name = value`.
pub(super) fn parse_setting(tokens: &mut Tokens) -> Result<Setting, String> {
    let mut path = Vec::new();
    while path.is_empty() || tokens.accept(".") {
        if tokens.accept("(") {
            path.push(format!("({})", tokens.name()?));
            tokens.expect(")")?;
        } else {
            path.push(tokens.identifier()?.to_owned());
        }
    }
    tokens.expect("=")?;
    let first = path.remove(0);
    // The normal form has a pair of braces for each further part of the name.
    let value = parse_value(tokens, path.len())?;
    let name = Name::new(first.trim_matches(['(', ')']));
    Ok(Setting { name, is_extension: first.starts_with('('), path, value })
}

fn parse_value(tokens: &mut Tokens, depth: usize) -> Result<Value, String> {
    if depth + usize::from(matches!(tokens.next, "{" | "<")) > DEPTH_MAX {
        let cause = format!("the option is nested too deeply, more than {DEPTH_MAX} levels");
        return Err(tokens.fault_at(tokens.offset, &cause));
    }
    if tokens.accept("{") {
        return parse_map(tokens, "}", depth + 1);
    }
    if tokens.accept("<") {
        return parse_map(tokens, ">", depth + 1);
    }
    if is_quoted(tokens.next) {
        return tokens.bytes().map(Value::Text);
    }
    let sign = if tokens.accept("-") { "-" } else { "" };
    if sign.is_empty() && is_identifier(tokens.next) || float(tokens.next).is_some() {
        return Ok(Value::Word([sign, tokens.take()].concat()));
    }
    Err(tokens.expected("a value"))
}

/// The values of a key that is there several times become one list.
fn parse_map(tokens: &mut Tokens, end: &str, depth: usize) -> Result<Value, String> {
    let mut entries: Vec<(String, Value)> = Vec::new();
    let mut positions = SortedMap::new();
    while !tokens.accept(end) {
        let key = parse_key(tokens)?;
        tokens.accept(":");
        let value = if tokens.accept("[") { parse_list(tokens, depth)? } else { parse_value(tokens, depth)? };
        let position = *positions.entry(key.clone()).or_insert(entries.len());
        if let Some((_, earlier)) = entries.get_mut(position) {
            let mut values = elements(std::mem::replace(earlier, Value::List(Vec::new())));
            values.extend(elements(value));
            *earlier = Value::List(values);
        } else {
            entries.push((key, value));
        }
        if !tokens.accept(",") {
            tokens.accept(";");
        }
    }
    Ok(Value::Map(entries))
}

/// A field's name, or in square brackets an extension's name or the URL of a type.
fn parse_key(tokens: &mut Tokens) -> Result<String, String> {
    if !tokens.accept("[") {
        return tokens.identifier().map(str::to_owned);
    }
    let mut parts = vec![tokens.name()?];
    while tokens.accept("/") {
        parts.push(tokens.name()?);
    }
    tokens.expect("]")?;
    Ok(format!("[{}]", parts.join("/")))
}

fn parse_list(tokens: &mut Tokens, depth: usize) -> Result<Value, String> {
    let mut values = Vec::new();
    while !tokens.accept("]") {
        values.push(parse_value(tokens, depth)?);
        if tokens.next != "]" {
            tokens.expect(",")?;
        }
    }
    Ok(Value::List(values))
}

pub(super) fn elements(value: Value) -> Vec<Value> {
    match value {
        Value::List(values) => values,
        value => vec![value],
    }
}

/// The options as the entries of one map, with their paths as nested maps.
pub(super) fn as_entries(options: &[Setting]) -> Vec<(String, Value)> {
    let entry = |setting: &Setting| {
        let nest = |value, part: &String| Value::Map(vec![(part.replace('(', "[").replace(')', "]"), value)]);
        let name = setting.name.qualified().trim_start_matches('.');
        let key = if setting.is_extension { format!("[{name}]") } else { name.to_owned() };
        (key, setting.path.iter().rev().fold(setting.value.clone(), nest))
    };
    options.iter().map(entry).collect()
}

/// The field or the extension that a key of a map names.
pub(super) fn field_of<'a>(symbols: &'a Symbols, message: &'a Definition, key: &str) -> Option<&'a Field> {
    match key.strip_prefix('[') {
        Some(name) => symbols.extension(&message.full_name, &format!(".{}", name.trim_end_matches(']'))),
        None => message.fields.named(key),
    }
}

/// Qualifies and sorts the options, and merges those that set parts of one message.
pub(super) fn normalize(symbols: &Symbols, place: Place, options: &[Setting]) -> Vec<Setting> {
    if options.is_empty() {
        return Vec::new();
    }
    let mut normal = Vec::new();
    for (key, value) in normal_entries(symbols, symbols.definition(place.options_type), as_entries(options)) {
        let setting = |value| Setting {
            is_extension: key.starts_with('['),
            ..Setting::standard(key.trim_matches(['[', ']']), value)
        };
        normal.extend(elements(value).into_iter().map(setting));
    }
    normal.order_by(|left, right| left.name.written.cmp(&right.name.written));
    normal
}

fn normal_entries(
    symbols: &Symbols,
    message: Option<&Definition>,
    entries: Vec<(String, Value)>,
) -> Vec<(String, Value)> {
    let mut by_key: SortedMap<String, Vec<Value>> = SortedMap::new();
    for (key, value) in entries {
        by_key.entry(key).or_default().extend(elements(value));
    }
    let mut normal = Vec::new();
    for (key, written) in by_key {
        let field = message.and_then(|message| field_of(symbols, message, &key));
        let mut merged = Vec::new();
        for value in written {
            match (merged.last_mut(), value) {
                (Some(Value::Map(all)), Value::Map(more)) if field.is_some_and(|it| !it.is_repeated()) => {
                    all.extend(more);
                }
                (_, value) => merged.push(value),
            }
        }
        let inner = field.and_then(|field| symbols.type_of(field));
        let mut values = Vec::from_iter(merged.into_iter().map(|value| match value {
            Value::Map(entries) => Value::Map(normal_entries(symbols, inner, entries)),
            Value::Word(word) => Value::Word(normal_number(&word).unwrap_or(word)),
            value => value,
        }));
        if values.len() > 1 {
            normal.push((key, Value::List(values)));
        } else if let Some(value) = values.pop() {
            normal.push((key, value));
        }
    }
    normal
}

fn normal_number(word: &str) -> Option<String> {
    let integer = integer(word).map(|it| it.to_string());
    integer.or_else(|| float(word).filter(|it| it.is_finite()).map(double))
}

pub(super) fn integer(word: &str) -> Option<i128> {
    let (sign, digits) = word.strip_prefix('-').map_or((1, word), |digits| (-1, digits));
    let magnitude = match digits.as_bytes() {
        [b'0', b'x' | b'X', ..] => u64::from_str_radix(&digits[2..], 16),
        [b'0', ..] => u64::from_str_radix(digits, 8),
        _ => digits.parse(),
    };
    Some(sign * i128::from(magnitude.ok()?))
}

pub(super) fn float(word: &str) -> Option<f64> {
    let without_suffix = || word.strip_suffix(['f', 'F'])?.parse().ok();
    integer(word).map(|it| it as f64).or_else(|| word.parse().ok()).or_else(without_suffix)
}
