//! The output of a command: named values ("facts") and tables, as text for people or as JSON for programs.

use ringlog_base::escape::{printable, printable_json};
use ringlog_lines::TextTable;
use ringlog_metrics::Sum;
use ringlog_metrics::lag::TotalLag;
use serde::ser::SerializeMap;
use serde::{Serialize, Serializer};
use std::fmt::{self, Display, Write};

/// One value in a report: a table cell, or the value of a `name: value` line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Cell {
    Text(String),
    Number(i64),
    /// A size, which has a unit in text, and is a number in JSON.
    Bytes(i64),
    /// A value with one form for text, and another for JSON.
    Formatted(String, serde_json::Value),
    Flag(bool),
    List(Vec<Cell>),
    /// There is no value, or it is unknown.
    Missing,
}

impl From<&str> for Cell {
    fn from(text: &str) -> Self {
        Cell::Text(text.to_owned())
    }
}

impl From<String> for Cell {
    fn from(text: String) -> Self {
        Cell::Text(text)
    }
}

impl From<i64> for Cell {
    fn from(number: i64) -> Self {
        Cell::Number(number)
    }
}

impl From<i32> for Cell {
    fn from(number: i32) -> Self {
        Cell::Number(number.into())
    }
}

impl From<usize> for Cell {
    fn from(number: usize) -> Self {
        Cell::Number(i64::try_from(number).unwrap_or(i64::MAX))
    }
}

/// A lower bound is null in JSON, so that no script takes it for the sum.
impl From<Sum> for Cell {
    fn from(sum: Sum) -> Self {
        sum.exact().map_or_else(|| Cell::Formatted(sum.to_string(), serde_json::Value::Null), Cell::Number)
    }
}

/// An estimate is a number in JSON, so it needs a field beside it that says so.
impl From<TotalLag> for Cell {
    fn from(lag: TotalLag) -> Self {
        match lag.records.exact() {
            Some(records) if !lag.is_estimate => Cell::Number(records),
            records => Cell::Formatted(lag.to_string(), records.into()),
        }
    }
}

impl Cell {
    /// A sum of sizes.
    pub(crate) fn bytes(sum: Sum) -> Self {
        sum.exact().map_or_else(
            || Cell::Formatted(sum.text(super::units::size_text), serde_json::Value::Null),
            Cell::Bytes,
        )
    }
}

impl From<bool> for Cell {
    fn from(flag: bool) -> Self {
        Cell::Flag(flag)
    }
}

impl<T: Clone + Into<Cell>> From<&[T]> for Cell {
    fn from(values: &[T]) -> Self {
        Cell::List(values.iter().cloned().map(Into::into).collect())
    }
}

impl<T: Into<Cell>> From<Option<T>> for Cell {
    fn from(value: Option<T>) -> Self {
        value.map_or(Cell::Missing, Into::into)
    }
}

impl Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Cell::Text(text) if text.is_empty() => f.write_str("-"),
            Cell::Text(text) | Cell::Formatted(text, _) => f.write_str(&printable(text)),
            Cell::Bytes(bytes) => f.write_str(&super::units::size_text(*bytes)),
            Cell::Number(number) => number.fmt(f),
            Cell::Flag(flag) => f.write_str(if *flag { "yes" } else { "no" }),
            Cell::List(values) if values.is_empty() => f.write_str("-"),
            Cell::List(values) => {
                let values: Vec<String> = values.iter().map(ToString::to_string).collect();
                f.write_str(&values.join(","))
            }
            Cell::Missing => f.write_str("-"),
        }
    }
}

impl Serialize for Cell {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match self {
            Cell::Text(text) => to.serialize_str(text),
            Cell::Number(number) | Cell::Bytes(number) => to.serialize_i64(*number),
            Cell::Formatted(_, value) => value.serialize(to),
            Cell::Flag(flag) => to.serialize_bool(*flag),
            Cell::List(values) => to.collect_seq(values),
            Cell::Missing => to.serialize_none(),
        }
    }
}

/// A table. In JSON it appears under its name, as an array with one object per row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Table {
    pub(crate) name: &'static str,
    pub(crate) columns: &'static [&'static str],
    pub(crate) rows: Vec<Vec<Cell>>,
    /// The number of columns in the text. JSON has all columns.
    shown: usize,
}

impl Table {
    pub(crate) fn new(name: &'static str, columns: &'static [&'static str]) -> Self {
        Table { name, columns, rows: Vec::new(), shown: columns.len() }
    }

    /// Appends a row, which has a cell for each column.
    pub(crate) fn row<const N: usize>(&mut self, cells: [Cell; N]) {
        assert_eq!(N, self.columns.len(), "a cell for each column of {}", self.name);
        self.rows.push(cells.into());
    }

    /// Hides the last columns, at most `most`, as far as they have no value. They are for features that aren't in use.
    pub(crate) fn without_empty_end(mut self, most: usize) -> Self {
        let is_empty = |column: &usize| self.rows.iter().all(|row| matches!(row[*column], Cell::Missing));
        self.shown -= (0..self.shown).rev().take(most).take_while(is_empty).count();
        self
    }

    fn write_text(&self, out: &mut String) {
        let mut table = TextTable::new(&self.columns[..self.shown]);
        for row in &self.rows {
            for cell in &row[..self.shown] {
                match cell {
                    Cell::Text(text) if !text.is_empty() => table.text(text),
                    Cell::Number(number) => table.number(*number),
                    Cell::Bytes(_) => table.quantity(&cell.to_string()),
                    Cell::Missing => table.gap(&cell.to_string()),
                    _ => table.text(&cell.to_string()),
                }
            }
        }
        table.write(out);
    }
}

/// Converts the label of a report's value or column to its JSON key.
fn json_name(name: &str) -> String {
    name.to_lowercase().replace([' ', '-'], "_")
}

struct Rows<'a>(&'a Table);

impl Serialize for Rows<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(self.0.rows.iter().map(|row| Row(self.0.columns, row)))
    }
}

struct Row<'a>(&'a [&'static str], &'a [Cell]);

impl Serialize for Row<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_map(self.0.iter().map(|name| json_name(name)).zip(self.1))
    }
}

/// The result of a command.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Report {
    pub(crate) facts: Vec<(&'static str, Cell)>,
    pub(crate) tables: Vec<Table>,
    /// Errors that occurred although there is a result. They are printed to standard error, and the exit status is 1.
    pub(crate) problems: Vec<String>,
}

impl Report {
    pub(crate) fn fact(mut self, name: &'static str, value: impl Into<Cell>) -> Self {
        self.facts.push((name, value.into()));
        self
    }

    /// Adds a named list of values to the report, unless the list is empty.
    pub(crate) fn list(self, name: &'static str, values: &[&str]) -> Self {
        if values.is_empty() { self } else { self.fact(name, values) }
    }

    pub(crate) fn table(mut self, table: Table) -> Self {
        self.tables.push(table);
        self
    }

    /// Formats the report as human-readable text.
    pub(crate) fn text(&self) -> String {
        let mut out = String::new();
        let width = self.facts.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
        for (name, value) in &self.facts {
            let _ = writeln!(out, "{name:<width$}  {value}");
        }
        let is_alone = self.facts.is_empty() && self.tables.len() == 1;
        for table in &self.tables {
            if !is_alone && !out.is_empty() {
                out.push('\n');
            }
            if table.rows.is_empty() {
                let _ = writeln!(out, "no {}", table.name);
            } else {
                table.write_text(&mut out);
            }
        }
        out
    }

    /// Formats the report as one JSON object.
    pub(crate) fn json(&self) -> String {
        pretty_json(self)
    }
}

/// Formats a value as indented JSON that is safe for a terminal, with a line break at its end.
pub(crate) fn pretty_json(value: &impl Serialize) -> String {
    let text = serde_json::to_string_pretty(value).expect("texts and numbers have a form in JSON");
    printable_json(&text).into_owned() + "\n"
}

impl Serialize for Report {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let mut map = to.serialize_map(None)?;
        for (name, value) in &self.facts {
            map.serialize_entry(&json_name(name), value)?;
        }
        for table in &self.tables {
            map.serialize_entry(&json_name(table.name), &Rows(table))?;
        }
        map.end()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report() -> Report {
        let mut table = Table::new("open files", &["name", "size", "replicas", "log end"]);
        table.row(["a\x1b[2J".into(), 5.into(), (&[1, 2][..]).into(), Cell::Missing]);
        table.row(["long".into(), 1234.into(), Cell::List(Vec::new()), 7.into()]);
        Report::default().fact("cluster id", "x").fact("count", 2).table(table)
    }

    #[test]
    fn text_is_aligned_and_harmless() {
        let expected = "cluster id  x\ncount       2\n\n\
                        NAME        SIZE  REPLICAS  LOG END\n\
                        a\\u{1b}[2J     5  1,2             -\n\
                        long        1234  -               7\n";
        assert_eq!(report().text(), expected);
        let empty = Report::default().table(Table::new("topics", &["topic"]));
        assert_eq!(empty.text(), "no topics\n");
    }

    #[test]
    fn json_has_the_same_names_and_values() {
        let value: serde_json::Value = serde_json::from_str(&report().json()).expect("valid JSON");
        assert_eq!(value["cluster_id"], "x");
        let row = &value["open_files"][0];
        assert_eq!((&row["name"], &row["log_end"]), (&"a\x1b[2J".into(), &serde_json::Value::Null));
        assert_eq!(row["replicas"][1], 2);
    }
}
