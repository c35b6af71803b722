//! Writes the results of gates as JUnit XML, which CI systems read.

use super::GateResult;
use std::fmt::Write as _;

#[must_use]
pub fn junit(suite: &str, seconds: f64, results: &[GateResult]) -> String {
    let failures = results.iter().filter(|gate| !gate.holds).count();
    let mut text = String::from("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n");
    let _ = writeln!(
        text,
        "<testsuites><testsuite name=\"{}\" tests=\"{}\" failures=\"{failures}\" time=\"{seconds:.3}\">",
        escape(suite),
        results.len()
    );
    for gate in results {
        let class = if gate.phase.is_empty() { suite.to_owned() } else { format!("{suite}.{}", gate.phase) };
        let _ = write!(text, "<testcase classname=\"{}\" name=\"{}\"", escape(&class), escape(&gate.gate));
        if gate.holds {
            let _ = writeln!(text, "><system-out>{}</system-out></testcase>", escape(&gate.found));
        } else {
            let _ = writeln!(text, "><failure message=\"found {}\"/></testcase>", escape(&gate.found));
        }
    }
    text.push_str("</testsuite></testsuites>\n");
    text
}

/// Escapes text for XML elements and attributes. Control characters become blanks.
#[must_use]
pub(crate) fn escape(text: &str) -> String {
    let mut safe = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '&' => safe.push_str("&amp;"),
            '<' => safe.push_str("&lt;"),
            '>' => safe.push_str("&gt;"),
            '"' => safe.push_str("&quot;"),
            c if c.is_control() && c != '\n' => safe.push(' '),
            c => safe.push(c),
        }
    }
    safe
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_are_counted_and_texts_are_safe() {
        let result = |gate: &str, holds| GateResult {
            gate: gate.to_owned(),
            phase: "steady".to_owned(),
            holds,
            found: "7.000 ms".to_owned(),
        };
        let text = junit("job", 1.5, &[result("p99<5ms", false), result("rate>1", true)]);
        assert!(text.contains("tests=\"2\" failures=\"1\""));
        assert!(text.contains("name=\"p99&lt;5ms\"><failure message=\"found 7.000 ms\"/>"), "{text}");
        assert!(text.contains("classname=\"job.steady\" name=\"rate&gt;1\"><system-out>"));
    }
}
