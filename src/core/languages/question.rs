//! What a broker asks its confined process.

use crate::language::{Finding, Form, Language, Severity, Source};
use crate::{Avro, JsonSchema, Protobuf, SCHEMA_BYTES_MAX};
use ringlog_registry::SchemaType;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Question {
    Print {
        source: Source,
        is_new: bool,
        forms: Vec<Form>,
    },
    /// Compares the new schema with an old one of the same type, in the directions that are asked for.
    Compare {
        new: Source,
        old: Source,
        backward: bool,
        forward: bool,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// Why a schema can't be parsed.
    Invalid(String),
    /// One text for each form.
    Printed(Vec<String>),
    Compared {
        backward: Vec<Finding>,
        forward: Vec<Finding>,
    },
}

#[must_use]
pub fn answer(question: Question) -> Answer {
    let (Question::Print { source, .. } | Question::Compare { new: source, .. }) = &question;
    let answer = match source.schema_type {
        SchemaType::Avro => answer_in::<Avro>(question),
        SchemaType::Protobuf => answer_in::<Protobuf>(question),
        SchemaType::Json => answer_in::<JsonSchema>(question),
    };
    answer.unwrap_or_else(Answer::Invalid)
}

fn answer_in<L: Language>(question: Question) -> Result<Answer, String> {
    match question {
        Question::Print { source, is_new, forms } => {
            let schema = L::parse(&source, is_new)?;
            let print = |form| {
                let text = schema.print(form);
                if matches!(form, Form::Stored | Form::Normalized) {
                    check_size(&source, &text)?;
                }
                Ok(text)
            };
            forms.into_iter().map(print).collect::<Result<_, _>>().map(Answer::Printed)
        }
        Question::Compare { new, old, backward, forward } => {
            let new = L::parse(&new, false)?;
            let old = L::parse(&old, false)?;
            let backward = if backward { L::compare(&new, &old) } else { Vec::new() };
            let mut forward = if forward { L::compare(&old, &new) } else { Vec::new() };
            forward.retain(|it| it.severity != Severity::Warning || !it.writer_remedy.is_empty());
            Ok(Answer::Compared { backward, forward })
        }
    }
}

/// The printed text may be longer than the given one. If it were stored beyond the limit, nothing could use it.
fn check_size(source: &Source, printed: &str) -> Result<(), String> {
    let references = source.files.iter().rev().skip(1).map(|(name, text)| name.len() + text.len());
    if references.sum::<usize>() + printed.len() > SCHEMA_BYTES_MAX {
        let mib = SCHEMA_BYTES_MAX >> 20;
        return Err(format!(
            "As the registry prints it, it is larger than {mib} MiB, with all that it refers to."
        ));
    }
    Ok(())
}
