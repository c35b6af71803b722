//! Numbers as Java prints them.

use std::fmt::LowerExp;

/// Jackson reads a JSON number as an integer of any size, or as a double.
pub(super) fn number(written: &str) -> String {
    match written {
        "-0" => "0".to_owned(),
        _ if is_integer(written) => written.to_owned(),
        _ => double(written.parse().unwrap_or(f64::NAN)),
    }
}

pub(super) fn is_integer(number: &str) -> bool {
    number.bytes().all(|it| it == b'-' || it.is_ascii_digit())
}

/// Reads the text that may stand for the default of a float or a double, such as `NaN` or `1.5f`.
pub(super) fn from_text(text: &str) -> Option<String> {
    let text = text.trim();
    let is_word = matches!(text.trim_start_matches(['+', '-']), "NaN" | "Infinity");
    let digits = text.strip_suffix(['f', 'F', 'd', 'D']).unwrap_or(text);
    let is_number = is_word || digits.ends_with(|it: char| it == '.' || it.is_ascii_digit());
    if is_number { digits.parse().ok().map(double) } else { None }
}

/// JSON has no infinite numbers, so those are printed in quotes.
pub(crate) fn double(value: f64) -> String {
    if value.is_nan() {
        "\"NaN\"".to_owned()
    } else if value.is_infinite() {
        format!("\"{}Infinity\"", if value < 0.0 { "-" } else { "" })
    } else if value == 0.0 || (1e-3..1e7).contains(&value.abs()) {
        format!("{value:?}")
    } else {
        scientific(&value)
    }
}

/// The value after it was printed as a float and read again.
pub(super) fn float(value: f64) -> String {
    double(scientific(&(value as f32)).parse().unwrap_or(value))
}

/// The fewest digits that identify the value, but at least two.
fn scientific(value: &dyn LowerExp) -> String {
    let shortest = format!("{value:e}");
    if shortest.contains('.') { shortest } else { format!("{value:.1e}") }.replace('e', "E")
}
