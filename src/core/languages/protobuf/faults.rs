//! What a finding says about each fault of a field.

use crate::Severity::{self, Incompatible, Warning};

pub(super) struct Fault {
    pub(super) severity: Severity,
    pub(super) rule: &'static str,
    pub(super) cause: &'static str,
    /// For a new schema that is the reader's, and for one that is the writer's. `{}` is the field in the old schema.
    pub(super) remedies: [&'static str; 2],
}

const KEEP_AND_ADD: [&str; 2] = ["Keep `{}`, and add a field with a new number for the new type."; 2];
const ONE_IS_LOST: &str = "A record may have two fields of the reader's oneof, and then it loses one.";
const SEPARATE: [&str; 2] = [
    "Keep `{}`, and give the oneof a field with a new number.",
    "Keep `{}`, and add a field with a new number outside of the oneof.",
];

pub(super) const KIND_CHANGED: Fault = Fault {
    severity: Incompatible,
    rule: "FIELD_KIND_CHANGED",
    cause: "Scalars, messages, maps and groups can't be read as each other.",
    remedies: KEEP_AND_ADD,
};

pub(super) const SCALAR_CHANGED: Fault = Fault {
    rule: "FIELD_SCALAR_KIND_CHANGED",
    cause: "The two types are encoded differently, so the value would be lost or wrong.",
    ..KIND_CHANGED
};

pub(super) const MESSAGE_CHANGED: Fault = Fault {
    rule: "FIELD_NAMED_TYPE_CHANGED",
    cause: "The field has another message type, whose fields may mean something else.",
    ..KIND_CHANGED
};

pub(super) const LABEL_CHANGED: Fault = Fault {
    rule: "FIELD_NUMERIC_LABEL_CHANGED",
    cause: "A number with another label may be encoded differently, or may be missing.",
    ..KIND_CHANGED
};

pub(super) const REQUIRED_ADDED: Fault = Fault {
    severity: Incompatible,
    rule: "REQUIRED_FIELD_ADDED",
    cause: "The reader requires a field that the records lack.",
    remedies: ["Make the field optional.", "Keep `{}`."],
};

pub(super) const REQUIRED_REMOVED: Fault = Fault {
    severity: Incompatible,
    rule: "REQUIRED_FIELD_REMOVED",
    cause: "The writer requires a field that the reader drops.",
    remedies: ["Keep `{}`.", "Make the field optional."],
};

pub(super) const LEFT_ONEOF: Fault = Fault {
    severity: Incompatible,
    rule: "ONEOF_FIELD_REMOVED",
    cause: "The reader's oneof lacks this field, so it seems to be empty in a record that has it.",
    remedies: ["Keep `{}`, and mark it as deprecated.", "Put the field outside of this oneof."],
};

pub(super) const MOVED_TOGETHER: Fault = Fault {
    severity: Incompatible,
    rule: "MULTIPLE_FIELDS_MOVED_TO_ONEOF",
    cause: ONE_IS_LOST,
    remedies: SEPARATE,
};

pub(super) const JOINED_ONEOF: Fault = Fault { rule: "FIELD_MOVED_TO_EXISTING_ONEOF", ..MOVED_TOGETHER };

pub(super) const ONEOFS_MERGED: Fault = Fault { severity: Warning, rule: "ONEOFS_MERGED", ..MOVED_TOGETHER };

pub(super) const LIST_SKIPPED: Fault = Fault {
    severity: Warning,
    rule: "LIST_READ_AS_NUMBER",
    cause: "A reader that expects one number skips a packed list.",
    remedies: KEEP_AND_ADD,
};

pub(super) const MADE_REQUIRED: Fault = Fault {
    severity: Warning,
    rule: "FIELD_MADE_REQUIRED",
    cause: "The reader can't parse a record that lacks the field.",
    remedies: ["Go back to `{}`."; 2],
};

pub(super) const NUMBER_CHANGED: Fault = Fault {
    severity: Warning,
    rule: "NUMBER_CHANGED",
    cause: "Records have only the number, so the value would be lost or read under another name.",
    remedies: ["Go back to `{}`, or reserve that number."; 2],
};

/// If the writer's schema is the new one, it has removed the field as it should.
pub(super) const RESERVED_REUSED: Fault = Fault {
    severity: Warning,
    rule: "RESERVED_NUMBER_USED",
    cause: "The number was reserved, so older records may have it with another meaning.",
    remedies: ["Keep the number reserved, and take one that was never used.", ""],
};
