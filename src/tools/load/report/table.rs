//! Tables of figures for the HTML page.

use crate::gate::escape;
use std::fmt::Write as _;

/// A line of a table. The first cell is a name, the others are figures.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TableRow {
    Head(Vec<String>),
    Cells(Vec<String>),
    /// A remark across all columns.
    Note(String),
    /// A remark across all columns that the reader must not miss.
    Warning(String),
}

/// Renders a table whose figures are aligned to the right.
pub(super) fn figures_table(rows: &[TableRow]) -> String {
    let mut html = String::from("<div class=\"wide\"><table class=\"numbers\">");
    let cells = |tag: &str, cells: &[String]| -> String {
        cells.iter().map(|cell| format!("<{tag}>{}</{tag}>", escape(cell))).collect::<Vec<_>>().concat()
    };
    for row in rows {
        let inner = match row {
            TableRow::Head(head) => cells("th", head),
            TableRow::Cells(figures) => cells("td", figures),
            TableRow::Note(text) => format!("<td colspan=\"99\">{}</td>", escape(text)),
            TableRow::Warning(text) => format!("<td colspan=\"99\" class=\"void\">{}</td>", escape(text)),
        };
        let _ = write!(html, "<tr>{inner}</tr>");
    }
    html + "</table></div>"
}

/// Renders a table of names and texts. Empty texts are left out.
pub(super) fn facts_table(facts: &[(String, String)]) -> String {
    let mut html = String::from("<table class=\"facts\">");
    for (name, text) in facts.iter().filter(|(_, text)| !text.is_empty()) {
        let _ = write!(html, "<tr><th>{}</th><td>{}</td></tr>", escape(name), escape(text));
    }
    html + "</table>"
}
