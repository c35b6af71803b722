//! Gets a schema and the schemas that it refers to, by Confluent's REST API. Any producer can make up IDs, so responses
//! are cached, requests for unknown schemas are rationed, and a registry that fails is left alone for a while.

use crate::SchemaId;
use crate::client::in_path;
use ringlog_base::{SortedMap, SortedSet};
use ringlog_languages::Source;
use ringlog_registry::{SchemaType, context_of, qualify};
use serde::Deserialize;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Maximum size of one response, and of a schema with all its references.
pub(crate) const SCHEMA_BYTES_MAX: usize = 2 << 20;
const REFERENCES_MAX: usize = 200;

pub(crate) const CACHE_BYTES_MAX: usize = 8 << 20;
/// The approximate memory of an entry or a reference, apart from its texts.
const ENTRY_BYTES: usize = 256;

/// An ID keeps its schema, unless somebody empties the registry.
const FOUND_KEPT: Duration = Duration::from_secs(600);
const MISSING_KEPT: Duration = Duration::from_secs(60);

/// How long no request follows one that has failed.
const OUTAGE_PAUSE: Duration = Duration::from_secs(10);

/// After this many requests that brought no schema, one request is made in each `MISS_INTERVAL`.
const MISSES_MAX: u32 = 32;
const MISS_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) const TOO_LATE: &str = "There was no time left to decode this. Read fewer messages at once.";

/// The servers of a registry, and the clock by which they are judged.
pub(crate) trait Servers: Send {
    fn now(&self) -> Instant;

    /// Returns a status of 200, 403, 404 or another that concerns only this path, and the body unless it is too large.
    ///
    /// # Errors
    /// A sentence that says why the registry can't be used at the moment.
    fn get(&mut self, path: &str) -> Result<(u16, Option<Vec<u8>>), String>;

    /// Closes the connections, so that the next request sees a changed trust store.
    fn disconnect(&mut self);
}

/// The response to a request for a schema.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Document {
    id: Option<i32>,
    subject: Option<String>,
    schema: String,
    schema_type: Option<SchemaType>,
    references: Option<Vec<Reference>>,
}

impl Document {
    /// Older registries don't say in which subject they have found an ID.
    fn context<'a>(&'a self, requested: &'a str) -> &'a str {
        context_of(self.subject.as_deref().unwrap_or(requested))
    }
}

#[derive(Debug, Deserialize)]
struct Reference {
    name: String,
    subject: String,
    version: i32,
}

struct Entry {
    /// The schema, or a sentence that says why there is none.
    found: Result<Arc<Document>, String>,
    expires: Instant,
    bytes: usize,
}

#[derive(Default)]
pub(crate) struct Registry {
    /// Responses by their paths.
    cache: SortedMap<String, Entry>,
    /// The same paths, by the time when their entries expire.
    expiries: SortedSet<(Instant, String)>,
    cache_bytes: usize,
    /// Why the last request has failed, and when the next may be made.
    outage: Option<(String, Instant)>,
    /// Each request that brings no schema postpones this time by `MISS_INTERVAL`.
    misses_paid: Option<Instant>,
}

/// The search for one schema's references.
struct Search<'a> {
    servers: &'a mut dyn Servers,
    deadline: Option<Instant>,
    /// The names of the references so far, including those that aren't in `files` yet.
    names: SortedSet<String>,
    files: Vec<(String, String)>,
    bytes: usize,
}

/// The registry chooses the context of the ID by the subject, which may be empty.
pub(crate) fn path_of(subject: &str, id: SchemaId) -> String {
    match id {
        SchemaId::Number(_) if let Ok(subject) = in_path(subject) => {
            format!("/schemas/ids/{id}?subject={subject}")
        }
        SchemaId::Number(_) => format!("/schemas/ids/{id}"),
        SchemaId::Guid(_) => format!("/schemas/guids/{id}"),
    }
}

impl Registry {
    /// Makes no request after `deadline`. The cache keeps what has arrived until then, so a later call gets further.
    ///
    /// # Errors
    /// A sentence that says why there is no schema.
    pub(crate) fn schema(
        &mut self,
        (subject, id): (&str, SchemaId),
        servers: &mut dyn Servers,
        deadline: Option<Instant>,
    ) -> Result<Source, String> {
        let mut search = Search { servers, deadline, names: SortedSet::new(), files: Vec::new(), bytes: 0 };
        let document = self.document(&path_of(subject, id), &mut search)?;
        let schema_type = document.schema_type.unwrap_or_default();
        // The payload of a JSON Schema is readable without the schema.
        if schema_type != SchemaType::Json {
            self.collect("", document.context(subject), &document, &mut search)?;
        }
        Ok(Source { schema_type, files: search.files })
    }

    /// The schema at a path that was chosen by this subject, also with the references of a JSON schema, and its ID if the response has it.
    pub(crate) fn with_references(
        &mut self,
        path: &str,
        subject: &str,
        servers: &mut dyn Servers,
    ) -> Result<(Option<i32>, Source), String> {
        let mut search =
            Search { servers, deadline: None, names: SortedSet::new(), files: Vec::new(), bytes: 0 };
        let document = self.document(path, &mut search)?;
        self.collect("", document.context(subject), &document, &mut search)?;
        Ok((
            document.id,
            Source { schema_type: document.schema_type.unwrap_or_default(), files: search.files },
        ))
    }

    /// Remembers that a schema can't be used.
    pub(crate) fn refuse(&mut self, (subject, id): (&str, SchemaId), note: String, now: Instant) {
        self.keep(&path_of(subject, id), Err(note), 0, now);
    }

    /// Adds a document to the files, after its references. `REFERENCES_MAX` limits the recursion.
    fn collect(
        &mut self,
        name: &str,
        context: &str,
        document: &Document,
        search: &mut Search<'_>,
    ) -> Result<(), String> {
        search.bytes += name.len() + document.schema.len();
        if search.bytes > SCHEMA_BYTES_MAX || search.names.len() > REFERENCES_MAX {
            let mib = SCHEMA_BYTES_MAX >> 20;
            return Err(format!(
                "The schema has more than {REFERENCES_MAX} references, or {mib} MiB with them."
            ));
        }
        for Reference { name, subject, version } in document.references.iter().flatten() {
            if search.names.insert(name.clone()) {
                let qualified = qualify(context, subject);
                let subject = in_path(&qualified).ok().filter(|it| it.len() <= 1024);
                let subject = subject.ok_or("The schema refers to an invalid subject.")?;
                // Records outlive the versions with which they were written.
                let path = format!("/subjects/{subject}/versions/{version}?deleted=true");
                let found = self.document(&path, search);
                let found =
                    found.map_err(|note| format!("Version {version} of {subject} is needed. {note}"))?;
                self.collect(name, context_of(&qualified), &found, search)?;
            }
        }
        search.files.push((name.to_owned(), document.schema.clone()));
        Ok(())
    }

    fn document(&mut self, path: &str, search: &mut Search<'_>) -> Result<Arc<Document>, String> {
        let now = search.servers.now();
        let cached = self.cache.get(path).map(|entry| (entry.found.clone(), entry.expires));
        let expired = match cached {
            Some((found, expires)) if now < expires => return found,
            Some((found, _)) => found.ok(),
            None => None,
        };
        let (status, body) = match self.request(path, search) {
            Ok(response) => response,
            // An expired schema is better than none.
            Err(note) => return expired.ok_or(note),
        };
        let (found, now) = (parse(status, body.as_deref()).map(Arc::new), search.servers.now());
        if found.is_err() {
            self.misses_paid = Some(self.misses_paid.map_or(now, |paid| paid.max(now)) + MISS_INTERVAL);
        }
        let references = found.iter().flat_map(|document| document.references.iter().flatten()).count();
        let bytes = body.filter(|_| found.is_ok()).map_or(0, |body| body.len()) + references * ENTRY_BYTES;
        self.keep(path, found.clone(), bytes, now);
        found
    }

    fn request(&mut self, path: &str, search: &mut Search<'_>) -> Result<(u16, Option<Vec<u8>>), String> {
        let now = search.servers.now();
        if let Some((note, _)) = self.outage.as_ref().filter(|(_, until)| now < *until) {
            return Err(note.clone());
        }
        if self.misses_paid.is_some_and(|paid| paid > now + MISS_INTERVAL * (MISSES_MAX - 1)) {
            return Err(
                "The schema registry wasn't asked, because too many other IDs were unknown.".to_owned()
            );
        }
        if search.deadline.is_some_and(|deadline| now >= deadline) {
            return Err(TOO_LATE.to_owned());
        }
        let response = search.servers.get(path);
        self.outage = response.as_ref().err().map(|note| (note.clone(), search.servers.now() + OUTAGE_PAUSE));
        response
    }

    /// Caches a response. The entries that expire first make room, so unknown IDs hardly displace schemas.
    fn keep(&mut self, path: &str, found: Result<Arc<Document>, String>, bytes: usize, now: Instant) {
        self.forget(path);
        let bytes = bytes + ENTRY_BYTES + 2 * path.len() + found.as_ref().err().map_or(0, String::len);
        while self.cache_bytes + bytes > CACHE_BYTES_MAX
            && let Some((_, first)) = self.expiries.first().cloned()
        {
            self.forget(&first);
        }
        let expires = now + if found.is_ok() { FOUND_KEPT } else { MISSING_KEPT };
        self.cache_bytes += bytes;
        self.expiries.insert((expires, path.to_owned()));
        self.cache.insert(path.to_owned(), Entry { found, expires, bytes });
    }

    fn forget(&mut self, path: &str) {
        if let Some((path, entry)) = self.cache.remove_entry(path) {
            self.cache_bytes -= entry.bytes;
            self.expiries.remove(&(entry.expires, path));
        }
    }
}

/// No note quotes the body: a wrong server may repeat the request there, with its password.
fn parse(status: u16, body: Option<&[u8]>) -> Result<Document, String> {
    #[derive(Deserialize)]
    struct Failure {
        error_code: u32,
    }
    let Some(body) = body else {
        return Err(format!("The schema registry's response has more than {} MiB.", SCHEMA_BYTES_MAX >> 20));
    };
    let code = || serde_json::from_slice(body).map_or(0, |failure: Failure| failure.error_code);
    match status {
        200 => serde_json::from_slice(body)
            .ok()
            .filter(|it: &Document| {
                it.references.as_ref().is_none_or(|references| references.len() <= REFERENCES_MAX)
            })
            .ok_or_else(|| {
                format!(
                    "The schema registry's response isn't a schema of Avro, Protobuf or JSON with at most \
                 {REFERENCES_MAX} references. Check schema.registry.url."
                )
            }),
        // The subject, the version or the schema wasn't found.
        404 if (40401..=40403).contains(&code()) => {
            Err("The schema registry doesn't know this schema.".to_owned())
        }
        404 => Err("The schema registry doesn't know this request (status 404). Check schema.registry.url."
            .to_owned()),
        403 => Err("The schema registry doesn't allow reading this schema (status 403).".to_owned()),
        _ => Err(format!("The schema registry responds with status {status}.")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{FakeServers, reference};
    use serde_json::json;

    fn files(registry: &mut Registry, servers: &mut FakeServers, id: i32) -> Result<Vec<String>, String> {
        let schema = registry.schema((".", SchemaId::Number(id)), servers, None)?;
        Ok(schema.files.into_iter().map(|(name, text)| format!("{name}={text}")).collect())
    }

    #[test]
    fn references_come_first_and_once_even_in_a_cycle() {
        let (mut registry, mut servers) = (Registry::default(), FakeServers::default());
        servers.add(1, json!({ "schema": "root", "references": [reference("a"), reference("b/c")] }));
        servers.add_subject("a", json!({ "schema": "A", "references": [reference("b/c")] }));
        servers.add_subject("b%2Fc", json!({ "schema": "B", "references": [reference("a")] }));
        for _ in 0..2 {
            assert_eq!(files(&mut registry, &mut servers, 1).unwrap(), ["b/c=B", "a=A", "=root"]);
        }
        assert_eq!(servers.requests, 3);
        for (subject, why) in [("gone", "Version 1 of gone is needed"), ("..", "invalid subject")] {
            servers.add(2, json!({ "schema": "root", "references": [reference(subject)] }));
            assert!(files(&mut Registry::default(), &mut servers, 2).unwrap_err().contains(why));
        }
    }

    #[test]
    fn an_endless_chain_of_references_is_cut_off() {
        let mut servers = FakeServers::default();
        let link = |next: usize| json!({ "schema": "", "references": [reference(&next.to_string())] });
        servers.add(1, link(0));
        (0..1000).for_each(|nth| servers.add_subject(&nth.to_string(), link(nth + 1)));
        assert!(files(&mut Registry::default(), &mut servers, 1).unwrap_err().contains("200 references"));
        assert_eq!(servers.requests, REFERENCES_MAX + 2);
    }

    #[test]
    fn made_up_ids_cause_few_requests_and_leave_known_schemas_readable() {
        let (mut registry, mut servers) = (Registry::default(), FakeServers::default());
        servers.add(1, json!({ "schema": "known" }));
        servers.add(2, json!({ "schema": "new" }));
        assert!(files(&mut registry, &mut servers, 1).is_ok());
        for id in [7; 100].into_iter().chain(8..10_000) {
            assert!(files(&mut registry, &mut servers, id).is_err());
        }
        assert_eq!(servers.requests, 1 + MISSES_MAX as usize);
        assert!(files(&mut registry, &mut servers, 1).is_ok());
        servers.now += MISS_INTERVAL;
        assert!(files(&mut registry, &mut servers, 2).is_ok());
        servers.add(7, json!({ "schema": "late" }));
        assert!(files(&mut registry, &mut servers, 7).unwrap_err().contains("doesn't know this schema"));
        servers.now += MISSING_KEPT;
        assert!(files(&mut registry, &mut servers, 7).is_ok());
    }

    #[test]
    fn a_registry_that_is_away_is_left_alone_and_old_schemas_serve() {
        let (mut registry, mut servers) = (Registry::default(), FakeServers::default());
        (1..=2).for_each(|id| servers.add(id, json!({ "schema": "old" })));
        assert!(files(&mut registry, &mut servers, 1).is_ok());
        (servers.is_away, servers.now) = (true, servers.now + FOUND_KEPT);
        for _ in 0..3 {
            assert_eq!(files(&mut registry, &mut servers, 2), Err("Away.".to_owned()));
            assert!(files(&mut registry, &mut servers, 1).is_ok());
        }
        assert_eq!(servers.requests, 2);
        servers.add(1, json!({ "schema": "new" }));
        (servers.is_away, servers.now) = (false, servers.now + OUTAGE_PAUSE);
        assert_eq!(files(&mut registry, &mut servers, 1).unwrap(), ["=new"]);
        let deadline = Some(servers.now);
        assert_eq!(
            registry.schema((".", SchemaId::Number(2)), &mut servers, deadline),
            Err(TOO_LATE.to_owned())
        );
    }

    #[test]
    fn the_cache_is_bounded() {
        let (mut registry, mut servers) = (Registry::default(), FakeServers::default());
        for id in 1..=12 {
            servers.add(id, json!({ "schema": "x".repeat(1 << 20) }));
            servers.now += Duration::from_secs(1);
            assert!(files(&mut registry, &mut servers, id).is_ok());
        }
        assert_eq!((registry.cache.len(), registry.expiries.len()), (7, 7));
        assert!(registry.cache.contains_key("/schemas/ids/12") && registry.cache_bytes <= CACHE_BYTES_MAX);
    }

    #[test]
    fn a_wrong_server_is_named_but_not_quoted() {
        let deep = format!("{{\"hush\": {}", "[".repeat(100_000));
        for (status, body) in [(200, "<html>hush"), (200, &deep), (404, "hush"), (200, r#"{"schema": 1}"#)] {
            let note = parse(status, Some(body.as_bytes())).unwrap_err();
            assert!(note.contains("schema.registry.url") && !note.contains("hush"), "{note}");
        }
    }
}
