//! What a broker asks its confined process.

use crate::language::{Finding, Form, Source};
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
