//! JSON Schema, drafts 4 to 2020-12.
//!
//! A reader is compatible if it accepts all documents that the writer allows. Like Confluent's registry, the rules judge each
//! keyword alone, so they refuse some harmless changes. Where that registry accepts a change without proof, they warn.

mod advice;
mod arrays;
mod combined;
mod comparison;
mod decimal;
mod explain;
mod load;
mod model;
mod objects;
mod overlap;
mod pattern;
mod resolve;
mod rules;
#[cfg(test)]
mod tests;
mod unevaluated;

use crate::language::{Finding, Form, Language, Source};
use crate::tree::Tree;
use decimal::Decimal;
use model::Graph;

pub struct JsonSchema {
    /// The tree would take ten times the memory.
    stored: String,
    title: Option<String>,
    graph: Graph,
}

impl Language for JsonSchema {
    fn parse(source: &Source, is_new: bool) -> Result<Self, String> {
        let mut files = Vec::new();
        for (name, text) in &source.files {
            let place = if name.is_empty() { String::new() } else { format!("the reference {name}: ") };
            let mut tree = Tree::parse(text, false).map_err(|cause| place + &cause)?;
            tree.rewrite_numbers(decimal::as_java_prints);
            files.push((name.as_str(), tree));
        }
        let (graph, flaw) = load::load(&files);
        if is_new && let Some(flaw) = flaw {
            return Err(flaw);
        }
        let (_, tree) = files.pop().ok_or("the schema has no text")?;
        let title = tree.get("title").and_then(Tree::as_text).map(str::to_owned);
        Ok(JsonSchema { stored: tree.to_string(), title, graph })
    }

    fn print(&self, form: Form) -> String {
        let sorted = || Tree::parse(&self.stored, false).expect("a printed tree parses").sorted();
        match form {
            Form::Normalized => sorted().to_string(),
            Form::Imported => {
                let mut tree = sorted();
                tree.rewrite_numbers(|text| Decimal::new(text).canonical());
                format!("imported {tree}")
            }
            Form::Stored | Form::Likeness | Form::Resolved | Form::Serialized => self.stored.clone(),
        }
    }

    fn compare(reader: &Self, writer: &Self) -> Vec<Finding> {
        let pairs = comparison::compare(reader.graph.root(), writer.graph.root());
        let title = reader.title.as_deref().or(writer.title.as_deref());
        explain::findings(&pairs, title.unwrap_or("$"))
    }
}
