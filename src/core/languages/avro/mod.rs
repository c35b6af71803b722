//! Avro schemas, with the results of Apache Avro 1.12 for Java, which Confluent's registry uses.
//!
//! Names let types form cycles and chains of any length, so nothing here follows a name by recursion.

mod compare;
mod defaults;
mod explain;
mod logical;
mod model;
pub(crate) mod numbers;
mod parse;
mod print;
mod shape;
#[cfg(test)]
mod tests;

use crate::{Finding, Form, Language, Source};
use model::Schema;
use ringlog_payload::AvroShape;

pub struct Avro(Schema);

impl Avro {
    /// Compiles the table by which a broker checks payloads.
    #[must_use]
    pub fn shape(&self) -> AvroShape {
        shape::shape(&self.0)
    }
}

impl Language for Avro {
    fn parse(source: &Source, is_new: bool) -> Result<Self, String> {
        parse::parse(&source.files, is_new).map(Avro)
    }

    fn print(&self, form: Form) -> String {
        print::print(&self.0, form)
    }

    fn compare(reader: &Self, writer: &Self) -> Vec<Finding> {
        explain::explain(&reader.0, &writer.0, &compare::compare(&reader.0, &writer.0))
    }
}
