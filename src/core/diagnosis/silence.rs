//! Findings that an operator knows of, and doesn't want to be warned of again.

use crate::evidence::has_words;
use crate::finding::{Finding, Kind, Level};
use ringlog_base::Order;
use std::str::FromStr;

/// Selects findings: `KIND`, or `KIND:WORDS` for those whose problem has these words, whatever their case.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Silence {
    kind: Kind,
    words: String,
}

impl FromStr for Silence {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, words) = text.split_once(':').unwrap_or((text, ""));
        match Kind::ALL.iter().find(|(_, known)| *known == name.trim()) {
            Some((kind, _)) => Ok(Silence { kind: *kind, words: words.trim().to_lowercase() }),
            None => Err(format!(
                "\"{}\" isn't a kind of finding; `ringlog doctor` prints the kind after each finding's first sentence",
                name.trim()
            )),
        }
    }
}

/// Makes the selected findings notes, and puts them last.
pub fn silence(found: &mut [Finding], silences: &[Silence]) {
    for finding in found.iter_mut().filter(|it| !it.is_outage) {
        let problem = finding.problem.to_lowercase();
        if silences
            .iter()
            .any(|it| it.kind == finding.kind && (it.words.is_empty() || has_words(&problem, &it.words)))
        {
            (finding.level, finding.silenced) = (Level::Note, true);
        }
    }
    found.order_by_key(|finding| finding.silenced);
}

/// Parses the entries of the setting `doctor.silence`.
pub(crate) fn parse(setting: &str) -> impl Iterator<Item = Result<Silence, String>> {
    setting.split(',').filter(|entry| !entry.trim().is_empty()).map(str::parse)
}
