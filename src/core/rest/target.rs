//! The path and the query of a request.

use crate::outcome::{Code, Decided, array};
use percent_encoding::percent_decode_str;

pub(crate) struct Target {
    /// The context of the prefix `/contexts/NAME`, if the path has it.
    pub(crate) context: Option<String>,
    /// The segments after that prefix.
    pub(crate) path: Vec<String>,
    query: Vec<(String, String)>,
}

impl Target {
    pub(crate) fn parse(target: &str) -> Result<Self, String> {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let mut target = Target { context: None, path: Vec::new(), query: Vec::new() };
        for segment in path.trim_matches('/').split('/') {
            target.path.push(decode(segment)?);
        }
        if target.path.len() > 2 && target.path[0] == "contexts" {
            target.context = target.path.drain(..2).next_back().as_deref().map(context_name);
        }
        for pair in query.split_terminator('&') {
            let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
            target.query.push((decode(key)?, decode(&value.replace('+', " "))?));
        }
        Ok(target)
    }

    pub(crate) fn values(&self, key: &'static str) -> impl Iterator<Item = &str> {
        self.query.iter().filter(move |it| it.0 == key).map(|it| it.1.as_str())
    }

    pub(crate) fn value(&self, key: &'static str) -> Option<&str> {
        self.values(key).next()
    }

    /// Python's client writes `True`.
    pub(crate) fn flag(&self, key: &'static str) -> bool {
        self.value(key).is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    /// Whether a list shows an entry, by the parameters `deleted` and `deletedOnly`.
    pub(crate) fn shows(&self, is_deleted: bool) -> bool {
        if self.flag("deletedOnly") { is_deleted } else { !is_deleted || self.flag("deleted") }
    }

    /// The JSON array of those items that `offset` and `limit` choose. A negative limit is none.
    pub(crate) fn page<T>(
        &self,
        items: impl Iterator<Item = T>,
        json: impl FnMut(T) -> String,
    ) -> Decided<String> {
        let items = items.skip(self.count("offset")?.unwrap_or(0));
        Ok(array(items.take(self.count("limit")?.unwrap_or(usize::MAX)).map(json).collect()))
    }

    fn count(&self, key: &'static str) -> Decided<Option<usize>> {
        match self.value(key).filter(|value| !value.is_empty()).map(str::parse::<i64>) {
            None => Ok(None),
            Some(Ok(number)) => Ok(usize::try_from(number).ok()),
            Some(Err(_)) => Err(Code::Malformed.stop(format!("The parameter {key} must be a whole number."))),
        }
    }
}

/// Clients write a context as `.eu`, `eu` or `:.eu:`.
pub(crate) fn context_name(text: &str) -> String {
    let name = text.trim_matches(':');
    format!(".{}", name.strip_prefix('.').unwrap_or(name))
}

fn decode(text: &str) -> Result<String, String> {
    if !text.contains('%') {
        return Ok(text.to_owned());
    }
    let decoded = percent_decode_str(text).decode_utf8();
    decoded.map(String::from).map_err(|_| "The address isn't UTF-8.".to_owned())
}
