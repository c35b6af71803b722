//! Finds the version that has a client's schema.

use crate::body::Sent;
use crate::call::{Call, action, check_subject};
use crate::contract::Contract;
use crate::inquiry::Specimen;
use crate::outcome::{Code, Decided};
use crate::protocol::Access;
use ringlog_languages::Form;
use ringlog_registry::{Schema, SchemaType, Version, context_of, qualify};
use serde_json::Value;

/// How many characters of two texts a message shows, before and from their first difference.
const EXCERPT_CHARS: [usize; 2] = [20, 40];

/// A client's schema on its way into a subject.
pub(crate) struct Candidate<'a> {
    pub(crate) subject: &'a str,
    pub(crate) sent: Sent,
    /// The settings in effect.
    pub(crate) config: Value,
    /// What a new version would carry, with the inherited and the configured parts.
    pub(crate) contract: Contract,
    pub(crate) normalizes: bool,
}

/// Whether a stored schema's metadata and rules are those that the client means.
type Fits<'a> = &'a dyn Fn(&Schema) -> bool;

impl Call<'_> {
    pub(crate) fn look_up(&self, name: &str) -> Decided<String> {
        let subject = self.subject_to_read(name)?;
        self.require(Access::Read, &subject, action::READ)?;
        self.require_versions(&subject)?;
        let candidate = self.candidate(&subject, action::READ)?;
        let (deleted, live) = self.registry.versions(&subject).partition::<Vec<_>, _>(|it| it.is_deleted);
        let mut found = self.find(&candidate, &live, false)?;
        if found.is_none() {
            found = self.find(&candidate, &deleted, false)?;
        }
        let hint = match found {
            Some(it) if self.target.shows(it.is_deleted) => {
                return Ok(self.version_object(&subject, it)?.end());
            }
            Some(it) => format!("Version {} has it, but is deleted.", it.number),
            None => self.nearest(&candidate, &self.printed(&candidate, false)?),
        };
        Err(Code::NoSchema.stop(format!("Schema not found in the subject {subject}. {hint}").trim_end()))
    }

    /// Reads the body. Without a text it means the latest version's schema.
    pub(crate) fn candidate<'s>(&self, subject: &'s str, action: &'static str) -> Decided<Candidate<'s>> {
        let mut sent = Sent::parse(self.body.object()?).map_err(|why| Code::BadSchema.stop(why))?;
        for reference in &mut sent.schema.references {
            let other = self.depend_on(qualify(context_of(subject), &reference.subject));
            // A reference lets the schema's readers read its target, so it must not lead beyond the user's rights.
            if !self.may_read_version(&other, reference.version) {
                self.fresh()?;
                self.require(Access::Read, &other, action)?;
            }
            check_subject(&other)?;
            if reference.version == -1 {
                reference.version = self.live_versions(&other).next_back().map_or(-1, |it| it.number);
            }
        }
        let latest = self.live_versions(subject).next_back().map(|it| self.schema_of(subject, it));
        let inherited = sent.contract.or(&latest.map(|it| Contract::of(it)).unwrap_or_default());
        if sent.schema.text.trim().is_empty() {
            let latest = latest.ok_or_else(|| Code::BadSchema.stop("The body has no schema."))?;
            sent.schema = Schema::clone(latest);
            sent.contract = inherited.clone().stamped(sent.contract.stamp().and_then(|it| it.parse().ok()));
        }
        let config = self.config_in_effect(subject);
        let contract = inherited.configured(&config).map_err(|why| Code::BadSchema.stop(why))?;
        let normalizes = self.target.flag("normalize") || config["normalize"] == true;
        Ok(Candidate { subject, sent, config, contract, normalizes })
    }

    /// The newest of `versions` that has the schema. For a registration, metadata and rules that were left out mean those
    /// that a new version would get. For a lookup they mean any.
    pub(crate) fn find(
        &self,
        new: &Candidate,
        versions: &[Version],
        is_write: bool,
    ) -> Decided<Option<Version>> {
        let Sent { schema: sent, contract, .. } = &new.sent;
        let ways: [Fits; 3] =
            [&|it| contract.is_that_of(it), &|it| new.contract.is_like_that_of(it), &|it| {
                !is_write && contract.or(&Contract::of(it)).is_like_that_of(it)
            }];
        let schemas = versions.iter().rev().map(|it| (*it, self.schema_of(new.subject, *it)));
        let schemas = Vec::from_iter(schemas.filter(|(_, it)| it.schema_type == sent.schema_type));
        let newest = |is_same: Fits| {
            let same = Vec::from_iter(schemas.iter().filter(|(_, it)| is_same(it)));
            ways.iter().find_map(|fits| same.iter().find(|(_, it)| fits(it)).map(|(version, _)| *version))
        };
        let with_text = |text: &str| newest(&|it| it.text == text && has_same_references(it, sent));
        if !new.normalizes
            && let Some(version) = with_text(&sent.text)
        {
            return Ok(Some(version));
        }
        if schemas.is_empty() {
            return Ok(None);
        }
        // A registration asks the question that it needs anyway. A stored schema may break the rules for new ones.
        let printed = match self.try_printed(new, is_write)? {
            Ok(printed) => printed,
            Err(_) => self.printed(new, false)?,
        };
        let may_be_inlined = |it: &Schema| sent.references.is_empty() || has_same_references(it, sent);
        let with_likeness = |likeness| newest(&|it| it.likeness == likeness && may_be_inlined(it));
        let found = with_text(&printed.text).or_else(|| with_likeness(printed.likeness));
        if found.is_some() || sent.schema_type == SchemaType::Avro {
            return Ok(found);
        }
        let imported =
            self.print(Specimen::sent(self.registry, new.subject, &printed), false, &[Form::Imported])?;
        Ok(imported.as_ref().ok().and_then(|facts| with_likeness(facts.likeness)))
    }

    /// The schema with the text that the registry would store, and its likeness.
    pub(crate) fn try_printed(&self, new: &Candidate, is_new: bool) -> Decided<Result<Schema, String>> {
        let is_new = is_new && new.config["validateNewSchemas"] != false;
        let mut schema = new.sent.schema.clone();
        let specimen = |schema: &Schema| Specimen::sent(self.registry, new.subject, schema);
        let forms: &[Form] =
            if new.normalizes { &[Form::Normalized] } else { &[Form::Stored, Form::Likeness] };
        let mut answer = self.print(specimen(&schema), is_new, forms)?;
        if let Ok(facts) = answer {
            schema.text.clone_from(&facts.text);
            if new.normalizes {
                answer = self.print(specimen(&schema), false, &[Form::Likeness])?;
            }
        }
        Ok(answer.as_ref().map(|facts| Schema { likeness: facts.likeness, ..schema }).map_err(String::clone))
    }

    pub(crate) fn printed(&self, new: &Candidate, is_new: bool) -> Decided<Schema> {
        self.try_printed(new, is_new)?.map_err(|why| Code::BadSchema.stop(invalid(new, &why)))
    }

    /// Names the version whose text has the most in common with the schema at its start and its end, and how it differs.
    fn nearest(&self, new: &Candidate, printed: &Schema) -> String {
        let text = printed.text.as_bytes();
        let versions = self.live_versions(new.subject).map(|it| (it.number, self.schema_of(new.subject, it)));
        let scored = versions.map(|(number, schema)| {
            let other = schema.text.as_bytes();
            let shorter = text.len().min(other.len());
            let start = longest(shorter, &|n| text[..n] == other[..n]);
            let end = longest(shorter - start, &|n| text[text.len() - n..] == other[other.len() - n..]);
            (text.len() + other.len() - 2 * (start + end), number, start, schema)
        });
        let Some((distance, number, start, schema)) = scored.rev().min_by_key(|it| it.0) else {
            return String::new();
        };
        let difference = if schema.schema_type != printed.schema_type {
            format!("is in {}, not in {}", schema.schema_type.name(), printed.schema_type.name())
        } else if distance > 0 {
            let yours = if new.normalizes { "yours, normalized," } else { "yours" };
            format!(
                "has `{}` where {yours} has `{}`",
                excerpt(&schema.text, start),
                excerpt(&printed.text, start)
            )
        } else if has_same_references(schema, printed) {
            "has other metadata or rules".to_owned()
        } else {
            "has other references".to_owned()
        };
        format!("The nearest is version {number}, which {difference}.")
    }
}

pub(crate) fn invalid(new: &Candidate, why: &str) -> String {
    format!("Invalid schema of the type {}. {why}", new.sent.schema.schema_type.name())
}

fn has_same_references(a: &Schema, b: &Schema) -> bool {
    let covers = |a: &Schema, b: &Schema| b.references.iter().all(|it| a.references.contains(it));
    a.references == b.references || (covers(a, b) && covers(b, a))
}

/// The greatest length up to `max` that fits, if all shorter ones fit too.
fn longest(max: usize, fits: &dyn Fn(usize) -> bool) -> usize {
    let steps = (0..usize::BITS - max.leading_zeros()).rev().map(|bit| 1 << bit);
    steps.fold(
        0,
        |length, step| if length + step <= max && fits(length + step) { length + step } else { length },
    )
}

fn excerpt(text: &str, at: usize) -> String {
    let (before, after) = text.split_at(text.floor_char_boundary(at));
    let start = before.char_indices().rev().take(EXCERPT_CHARS[0]).last().map_or(0, |(start, _)| start);
    let excerpt = String::from_iter(before[start..].chars().chain(after.chars().take(EXCERPT_CHARS[1])));
    Vec::from_iter(excerpt.split_whitespace()).join(" ")
}
