//! Registers the schema in a file, or checks whether a subject would accept it.

use super::contents::{self, Reference, Schema};
use super::{RegistryFlags, warn};
use crate::report::Report;
use clap::Args;
use ringlog_declared::{schema_type, type_of_file};
use ringlog_registry::{SchemaType, context_of, qualify};
use ringlog_schemas::{Api, Refusal, RegistryClient, in_path};
use serde::Deserialize;
use serde_json::json;
use std::path::{Path, PathBuf};

#[derive(Clone, Debug, Args)]
pub struct SchemaFile {
    /// Name of the subject. That for the values of a topic is usually TOPIC-value.
    subject: String,
    /// The file with the schema.
    file: PathBuf,
    /// avro, protobuf or json [default: by the extension .avsc, .proto or .json].
    #[arg(long = "type", value_name = "TYPE", value_parser = schema_type)]
    schema_type: Option<SchemaType>,
    /// A registered schema that this one uses. NAME is the path of a Protobuf import, the full name of an Avro type, or
    /// a $ref. The default is the latest version of the subject NAME. Can be repeated.
    #[arg(short, long = "reference", value_name = "NAME[=SUBJECT][@VERSION]")]
    references: Vec<String>,
    /// Have the registry sort what has no order.
    #[arg(long)]
    normalize: bool,
    #[command(flatten)]
    pub(super) registry: RegistryFlags,
}

/// The name, the subject and the version in a value of --reference.
fn split_reference(text: &str) -> (&str, &str, Option<i32>) {
    let numbered = text.rsplit_once('@').and_then(|(rest, number)| Some((rest, number.parse().ok()?)));
    let (rest, version) = numbered.map_or((text, None), |(rest, number)| (rest, Some(number)));
    let (name, subject) = rest.split_once('=').unwrap_or((rest, rest));
    (name, subject, version)
}

pub(crate) fn read_schema(path: &Path) -> Result<String, String> {
    let text = ringlog_rt::read_text(path).map_err(|error| format!("{}: {error}", path.display()))?;
    match ringlog_conf::text::check(&text) {
        Err(why) => Err(format!("{} {why}", path.display())),
        Ok(text) if text.trim().is_empty() => Err(format!("{} is empty", path.display())),
        Ok(text) => Ok(text.replace("\r\n", "\n")),
    }
}

impl SchemaFile {
    fn schema(&self, client: &mut RegistryClient) -> Result<Schema, String> {
        let text = read_schema(&self.file)?;
        let schema_type = self.schema_type.or_else(|| type_of_file(&self.file.to_string_lossy()));
        let schema_type =
            schema_type.ok_or("the file's extension isn't .avsc, .proto or .json; use --type")?;
        let mut references = Vec::new();
        for (name, subject, version) in self.references.iter().map(|it| split_reference(it)) {
            let version = match version {
                Some(version) => version,
                None => {
                    contents::version(client, &qualify(context_of(&self.subject), subject), None)?.version
                }
            };
            references.push(Reference { name: name.to_owned(), subject: subject.to_owned(), version });
        }
        Ok(Schema::new(schema_type, text, references))
    }
}

#[derive(Deserialize)]
pub(crate) struct Registered {
    id: i32,
    pub(crate) version: Option<i32>,
    #[serde(default)]
    pub(crate) warnings: Vec<String>,
}

pub(crate) fn add(
    api: &mut impl Api,
    subject: &str,
    schema: &Schema,
    normalizes: bool,
) -> Result<Registered, String> {
    let (path, body) = (format!("/subjects/{}", in_path(subject)?), json!(schema));
    // `normalize=false` could override the subject's setting.
    let query = if normalizes { "?normalize=true" } else { "" };
    let mut registered: Registered = api.call("POST", &format!("{path}/versions{query}"), Some(&body))?;
    if registered.version.is_none() {
        // Older registries answer only with the ID.
        registered.version = api.call::<Registered>("POST", &format!("{path}{query}"), Some(&body))?.version;
    }
    Ok(registered)
}

pub(super) fn register(client: &mut RegistryClient, flags: &SchemaFile) -> Result<Report, String> {
    let schema = flags.schema(client)?;
    let Registered { id, version, warnings } = add(client, &flags.subject, &schema, flags.normalize)
        .map_err(|why| format!("{} ({}): {why}", flags.file.display(), schema.schema_type().name()))?;
    warn(&warnings);
    Ok(Report::default().fact("subject", flags.subject.as_str()).fact("version", version).fact("id", id))
}

#[derive(Deserialize)]
struct Verdict {
    is_compatible: bool,
    messages: Option<Vec<String>>,
    #[serde(default)]
    warnings: Vec<String>,
}

pub(super) fn check(client: &mut RegistryClient, flags: &SchemaFile) -> Result<Report, String> {
    let (body, subject) = (json!(flags.schema(client)?), in_path(&flags.subject)?);
    let query = if flags.normalize { "?verbose=true&normalize=true" } else { "?verbose=true" };
    let mut ask = |versions| {
        client.call("POST", &format!("/compatibility/subjects/{subject}/{versions}{query}"), Some(&body))
    };
    let verdict: Verdict = match ask("versions") {
        // Some registries lack this endpoint, and can check only against one version.
        Err(Refusal { status: Some(404 | 405), .. }) => ask("versions/latest")?,
        other => other?,
    };
    warn(&verdict.warnings);
    let mut report =
        Report::default().fact("subject", flags.subject.as_str()).fact("compatible", verdict.is_compatible);
    if !verdict.is_compatible {
        report.problems = verdict.messages.unwrap_or_default();
        report.problems.push(format!("{} wouldn't accept {}", flags.subject, flags.file.display()));
    }
    Ok(report)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reference_may_leave_out_its_subject_and_its_version() {
        assert_eq!(split_reference("a/b.proto"), ("a/b.proto", "a/b.proto", None));
        assert_eq!(split_reference("a.B@3"), ("a.B", "a.B", Some(3)));
        assert_eq!(split_reference("https://x/y=:.eu:me@home"), ("https://x/y", ":.eu:me@home", None));
    }
}
