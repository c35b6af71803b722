//! Questions for the parser, and the memory of its answers.

use crate::call::Call;
use crate::contract::hash;
use crate::outcome::{Decided, Stop};
use ringlog_base::SortedMap;
use ringlog_base::digest::DigestKey;
use ringlog_languages::{Answer, Finding, Form, Question};
use ringlog_registry::{Context, Guid, Registry, Schema, SchemaKey, context_of};
use std::sync::Arc;

/// What the parser has said about each inquiry, or why the schema is invalid.
pub(crate) type Knowledge = SortedMap<String, Result<Facts, String>>;

/// An answer. What wasn't asked for is empty.
#[derive(Default)]
pub(crate) struct Facts {
    pub(crate) text: String,
    pub(crate) likeness: Guid,
    pub(crate) backward: Vec<Finding>,
    pub(crate) forward: Vec<Finding>,
}

/// A schema to ask about.
#[derive(Clone)]
pub(crate) struct Specimen {
    context: Context,
    schema: Arc<Schema>,
    /// Differs whenever the source does.
    identity: String,
}

impl Specimen {
    pub(crate) fn stored(key: SchemaKey, schema: &Arc<Schema>) -> Self {
        Specimen { identity: format!("{key:?}"), context: key.context, schema: schema.clone() }
    }

    pub(crate) fn sent(registry: &Registry, subject: &str, schema: &Schema) -> Self {
        let context = context_of(subject);
        let digest = DigestKey::new([0, 0]).of(schema.text.as_bytes());
        let references = Vec::from_iter(schema.references.iter().map(|it| registry.referred(context, it)));
        let identity = format!("{:?}", (schema.schema_type, digest, references));
        let identity = DigestKey::new([0, 0]).of(identity.as_bytes()).to_string();
        Specimen { context: context.into(), schema: Arc::new(schema.clone()), identity }
    }
}

/// A question without its sources. They are gathered only when it is asked, so a long history takes little memory.
pub(crate) enum Inquiry {
    Print { specimen: Specimen, is_new: bool, forms: Vec<Form> },
    Compare { new: Specimen, old: Specimen, backward: bool, forward: bool },
}

impl Inquiry {
    fn key(&self) -> String {
        match self {
            Inquiry::Print { specimen, is_new, forms } => format!("{} {is_new} {forms:?}", specimen.identity),
            Inquiry::Compare { new, old, backward, forward } => {
                format!("{} {} {backward} {forward}", new.identity, old.identity)
            }
        }
    }

    fn question(&self, registry: &Registry) -> Result<Question, String> {
        let source = |it: &Specimen| registry.source_in(&it.context, &it.schema);
        Ok(match *self {
            Inquiry::Print { ref specimen, is_new, ref forms } => {
                Question::Print { source: source(specimen)?, is_new, forms: forms.clone() }
            }
            Inquiry::Compare { ref new, ref old, backward, forward } => {
                Question::Compare { new: source(new)?, old: source(old)?, backward, forward }
            }
        })
    }
}

/// Open inquiries, with the state in which their references count. The last one is asked first.
pub(crate) struct Inquiries {
    registry: Registry,
    open: Vec<Inquiry>,
}

impl Inquiries {
    pub(crate) fn next_question(&mut self, knowledge: &mut Knowledge) -> Option<Question> {
        loop {
            match self.open.last()?.question(&self.registry) {
                Ok(question) => return Some(question),
                Err(why) => self.learn(Answer::Invalid(why), knowledge),
            }
        }
    }

    pub(crate) fn learn(&mut self, answer: Answer, knowledge: &mut Knowledge) {
        let Some(inquiry) = self.open.pop() else { return };
        let facts = match (answer, &inquiry) {
            (Answer::Printed(texts), Inquiry::Print { forms, .. }) if texts.len() == forms.len() => {
                Ok(forms.iter().zip(texts).fold(Facts::default(), |facts, (form, text)| match form {
                    Form::Likeness | Form::Imported => Facts { likeness: hash(text.as_bytes()), ..facts },
                    _ => Facts { text, ..facts },
                }))
            }
            (Answer::Compared { backward, forward }, Inquiry::Compare { .. }) => {
                Ok(Facts { backward, forward, ..Facts::default() })
            }
            (Answer::Invalid(why), _) => Err(why),
            _ => Err("The parser has answered another question.".to_owned()),
        };
        knowledge.insert(inquiry.key(), facts);
    }
}

impl<'a> Call<'a> {
    /// The answers in the order of the inquiries. If any is missing, the attempt ends, and all missing ones are asked for.
    pub(crate) fn ask(
        &self,
        registry: &Registry,
        inquiries: Vec<Inquiry>,
    ) -> Decided<Vec<&'a Result<Facts, String>>> {
        let mut known = Vec::new();
        let mut open = Vec::new();
        for inquiry in inquiries {
            match self.knowledge.get(&inquiry.key()) {
                Some(facts) => known.push(facts),
                None => open.push(inquiry),
            }
        }
        if open.is_empty() {
            return Ok(known);
        }
        Err(Stop::Ask(Box::new(Inquiries { registry: registry.clone(), open })))
    }

    pub(crate) fn print(
        &self,
        specimen: Specimen,
        is_new: bool,
        forms: &[Form],
    ) -> Decided<&'a Result<Facts, String>> {
        Ok(self.ask(self.registry, vec![Inquiry::Print { specimen, is_new, forms: forms.to_vec() }])?[0])
    }
}
