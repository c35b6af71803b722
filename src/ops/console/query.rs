//! The parameters of a request.

use super::calls::Problem;
use percent_encoding::percent_decode_str;

/// What follows the question mark of a URL: `name=value` pairs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Query(Vec<(String, String)>);

impl Query {
    #[must_use]
    pub fn parse(text: &str) -> Self {
        let pair = |pair: &str| {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            Some((decoded(name)?, decoded(value)?))
        };
        Query(text.split('&').filter(|pair| !pair.is_empty()).filter_map(pair).collect())
    }

    /// The value of a parameter. An empty value counts as missing.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        self.all(name).next()
    }

    /// The values of a parameter that may be repeated.
    pub(crate) fn all<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a str> {
        let found = self.0.iter().filter(move |(other, value)| other == name && !value.is_empty());
        found.map(|(_, value)| value.as_str())
    }

    pub(crate) fn required(&self, name: &str) -> Result<&str, Problem> {
        self.get(name).ok_or_else(|| Problem::Request(format!("The parameter {name} is missing.")))
    }

    /// Reads a parameter as a number. `None` if the parameter is missing.
    pub(crate) fn number(&self, name: &str) -> Result<Option<i64>, Problem> {
        let parse = |value: &str| {
            value.parse().map_err(|_| Problem::Request(format!("The parameter {name} isn't a whole number.")))
        };
        self.get(name).map(parse).transpose()
    }
}

/// Percent-decodes a parameter's name or value. `None` if the result isn't UTF-8.
fn decoded(word: &str) -> Option<String> {
    percent_decode_str(&word.replace('+', " ")).decode_utf8().ok().map(Into::into)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_are_decoded() {
        let query = Query::parse("topic=a%2Fb+c&empty=&n=7&bad=%ff&size=gr%C3%B6%C3%9Fe&flag");
        assert_eq!(query.get("topic"), Some("a/b c"));
        assert_eq!(query.get("size"), Some("größe"));
        assert_eq!([query.get("empty"), query.get("bad"), query.get("flag"), query.get("x")], [None; 4]);
        assert_eq!((query.number("n"), query.number("x")), (Ok(Some(7)), Ok(None)));
        assert!(query.number("topic").is_err() && query.required("x").is_err());
    }
}
