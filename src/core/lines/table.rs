//! Aligns the cells of a table in columns.

use ringlog_base::escape::printable;
use std::iter::repeat_n;

/// A table for a terminal. Cells are added row by row.
pub struct TextTable {
    /// The texts of all cells, and the end of each.
    texts: String,
    ends: Vec<usize>,
    columns: Vec<Column>,
}

#[derive(Clone, Copy, Default)]
struct Column {
    width: usize,
    has_number: bool,
    has_text: bool,
}

impl TextTable {
    #[must_use]
    pub fn new(titles: &[&str]) -> Self {
        let columns = vec![Column::default(); titles.len()];
        let mut table = TextTable { texts: String::new(), ends: Vec::new(), columns };
        for title in titles {
            table.add(&title.to_uppercase());
        }
        table
    }

    fn add(&mut self, text: &str) -> &mut Column {
        let index = self.ends.len() % self.columns.len();
        self.texts.push_str(text);
        self.ends.push(self.texts.len());
        let column = &mut self.columns[index];
        column.width = column.width.max(text.chars().count());
        column
    }

    /// Adds a text, with its control characters escaped.
    pub fn text(&mut self, text: &str) {
        self.add(&printable(text)).has_text = true;
    }

    pub fn number(&mut self, number: i64) {
        self.quantity(itoa::Buffer::new().format(number));
    }

    /// Adds a number with its unit.
    pub fn quantity(&mut self, text: &str) {
        self.add(text).has_number = true;
    }

    /// Adds the sign for a missing value, which doesn't affect the alignment.
    pub fn gap(&mut self, sign: &str) {
        self.add(sign);
    }

    /// Appends the lines. A column is aligned to the right if all its values are numbers.
    pub fn write(&self, out: &mut String) {
        let mut start = 0;
        for row in self.ends.chunks(self.columns.len()) {
            let line_start = out.len();
            for (end, column) in row.iter().zip(&self.columns) {
                let text = &self.texts[std::mem::replace(&mut start, *end)..*end];
                let padding = column.width - text.chars().count();
                let before = if column.has_number && !column.has_text { padding } else { 0 };
                out.extend(repeat_n(' ', before));
                out.push_str(text);
                out.extend(repeat_n(' ', padding - before + 2));
            }
            out.truncate(line_start + out[line_start..].trim_end().len());
            out.push('\n');
        }
    }
}
