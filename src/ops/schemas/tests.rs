//! Decodes records in a real child process, which is this test program.

#[cfg(feature = "schemas")]
#[path = "decoder_tests.rs"]
mod decoders;

use crate::registry::{Registry, Servers};
use crate::{
    Framed, Job, Origin, PackedSource, Parser, ParserAccess, Reading, SchemaId, SchemaRegistry, SchemaType,
    SharedParser, Task,
};
use ringlog_base::SortedMap;
use serde_json::{Value, json};
use std::time::{Duration, Instant};

pub(crate) struct FakeServers {
    documents: SortedMap<String, Value>,
    pub(crate) now: Instant,
    pub(crate) requests: usize,
    pub(crate) is_away: bool,
}

impl Default for FakeServers {
    fn default() -> Self {
        FakeServers { documents: SortedMap::new(), now: Instant::now(), requests: 0, is_away: false }
    }
}

impl FakeServers {
    pub(crate) fn add(&mut self, id: i32, document: Value) {
        self.documents.insert(format!("/schemas/ids/{id}"), document);
    }

    pub(crate) fn add_subject(&mut self, subject: &str, document: Value) {
        self.documents.insert(format!("/subjects/{subject}/versions/1?deleted=true"), document);
    }
}

impl Servers for FakeServers {
    fn now(&self) -> Instant {
        self.now
    }

    fn get(&mut self, path: &str) -> Result<(u16, Option<Vec<u8>>), String> {
        self.requests += 1;
        match self.documents.get(path) {
            _ if self.is_away => Err("Away.".to_owned()),
            Some(document) => Ok((200, Some(document.to_string().into()))),
            None => Ok((404, Some(br#"{"error_code": 40403}"#.into()))),
        }
    }

    fn disconnect(&mut self) {}
}

pub(crate) fn reference(name: &str) -> Value {
    json!({ "name": name, "subject": name, "version": 1 })
}

/// Only a child process has this variable, which `Parser` sets, and no other.
fn is_child() -> bool {
    std::env::vars_os().map(|(name, _)| name).eq(["MIMALLOC_ARENA_RESERVE"])
}

#[test]
fn decoder_process() {
    if is_child() {
        // The program runs the decoder on its main thread, whose stack is larger than a test's.
        let _ = std::thread::Builder::new().stack_size(8 << 20).spawn(crate::run_decoder).unwrap().join();
    }
}

#[test]
fn idle_process() {
    if is_child() {
        let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
    }
}

#[test]
fn crashing_process() {
    if is_child() {
        let _ = std::io::Read::read(&mut std::io::stdin(), &mut [0]);
    }
}

fn parser() -> Parser {
    let arguments = &["--test-threads=1", "--exact", "tests::decoder_process"];
    Parser { arguments, time_max: Duration::from_secs(120), process: None }
}

fn registry(servers: FakeServers) -> SchemaRegistry {
    SchemaRegistry {
        origin: Origin::Servers(Registry::default(), Box::new(servers)),
        parser: ParserAccess::Own(parser()),
    }
}

fn parser_of(registry: &mut SchemaRegistry) -> &mut Parser {
    let ParserAccess::Own(parser) = &mut registry.parser else { panic!("the tests have their own") };
    parser
}

/// A registry whose schemas have the IDs from 1 on. Each has all the references.
fn with_schemas(schema_type: &str, texts: &[&str], references: &[(&str, &str)]) -> SchemaRegistry {
    let mut servers = FakeServers::default();
    references.iter().for_each(|(name, text)| servers.add_subject(name, json!({ "schema": text })));
    let references: Value = references.iter().map(|(name, _)| reference(name)).collect();
    for (id, text) in (1..).zip(texts) {
        servers.add(id, json!({ "schema": text, "schemaType": schema_type, "references": references }));
    }
    registry(servers)
}

fn framed(id: i32, payload: &[u8]) -> Framed<'_> {
    Framed { id: SchemaId::Number(id), indexes: Vec::new().into(), payload: payload.into() }
}

/// The JSON and the note of each payload, with the first schema.
fn read<const N: usize>(mut registry: SchemaRegistry, payloads: [&[u8]; N]) -> [String; N] {
    let mut decoder = registry.decoder();
    payloads.map(|payload| shown(decoder.decode(&framed(1, payload))))
}

fn shown(reading: Reading) -> String {
    reading.json.into_iter().chain(reading.note).collect::<Vec<_>>().join(" ")
}

#[cfg(not(feature = "schemas"))]
#[test]
fn a_build_without_decoders_names_its_flag() {
    let [note] = read(with_schemas("AVRO", &[r#""int""#], &[]), [&[2]]);
    assert!(note.contains("--features schemas"), "{note}");
}

#[test]
fn json_keeps_its_digits_and_becomes_one_line() {
    let reading = with_schemas("JSON", &["{}"], &[]).decoder().decode(&framed(1, b"{\r\n \"a b\": 1.10\n}"));
    let json = Some(r#"{"a b": 1.10}"#.to_owned());
    assert_eq!(reading, Reading { schema_type: Some(SchemaType::Json), json, note: None });
}

#[test]
fn the_next_record_is_decoded_after_the_decoder_has_crashed() {
    let mut registry = with_schemas("JSON", &["{}", "{}"], &[]);
    let mut decoder = registry.decoder();
    for id in [1, 2] {
        assert_eq!(shown(decoder.decode(&framed(1, b"7"))), "7");
        *parser_of(decoder.source) =
            Parser { arguments: &["--exact", "tests::crashing_process"], ..parser() };
        let note = shown(decoder.decode(&framed(id, b"7")));
        assert!(note.starts_with("The parser has crashed"), "{note}");
        parser_of(decoder.source).arguments = parser().arguments;
    }
    assert_eq!(shown(decoder.decode(&framed(1, b"7"))), "7");
    assert!(shown(decoder.decode(&framed(2, b"7"))).contains("crashed"), "the schema isn't tried again");
}

#[test]
fn no_job_is_blamed_for_a_child_that_was_killed_while_idle() {
    let mut registry = with_schemas("JSON", &["{}"], &[]);
    let mut decoder = registry.decoder();
    for _ in 0..2 {
        assert_eq!(shown(decoder.decode(&framed(1, b"7"))), "7");
        let child = &mut parser_of(decoder.source).process.as_mut().unwrap().child;
        child.kill().and_then(|()| child.wait()).unwrap();
    }
}

#[test]
fn a_shared_child_ends_when_it_is_idle() {
    let source =
        PackedSource::new(&ringlog_languages::Source { schema_type: SchemaType::Json, files: Vec::new() });
    let job = || Job::new(&Task::Decode { indexes: Vec::new() }, Some(source.clone()), b"7".to_vec());
    let shared = SharedParser::start_with(parser(), Duration::from_millis(20)).unwrap();
    let (sender, threads) = std::sync::mpsc::channel();
    shared.begin(
        job(),
        Box::new(move |_| sender.send(std::fs::canonicalize("/proc/thread-self").unwrap()).unwrap()),
    );
    let (children, begun) = (threads.recv().unwrap().join("children"), Instant::now());
    while std::fs::read_to_string(&children).is_ok_and(|list| !list.is_empty()) {
        assert!(begun.elapsed() < Duration::from_secs(120));
        std::thread::sleep(Duration::from_millis(5));
    }
    assert_eq!(shared.ask(job()).unwrap().bytes, b"7", "the next child gets the schema again");
}

#[test]
fn a_decoder_that_hangs_is_ended() {
    let mut registry = with_schemas("JSON", &["{}"], &[]);
    *parser_of(&mut registry) = Parser {
        arguments: &["--exact", "tests::idle_process"],
        time_max: Duration::from_millis(300),
        process: None,
    };
    let [note] = read(registry, [b"7"]);
    assert!(note.ends_with("takes too long."), "{note}");
}

#[test]
fn a_slow_schema_rests_and_others_go_on() {
    let arguments = &["--exact", "tests::idle_process"];
    let parser = Parser { arguments, time_max: Duration::from_secs(1), process: None };
    let shared = SharedParser::start_with(parser, Duration::from_secs(60)).unwrap();
    let [slow, other] = [(); 2].map(|()| {
        PackedSource::new(&ringlog_languages::Source { schema_type: SchemaType::Json, files: Vec::new() })
    });
    let ask = |source| shared.ask(Job::new(&Task::CheckJson, Some(source), Vec::new())).unwrap_err();
    assert!(ask(slow.clone()).ends_with("takes too long."));
    assert!(ask(slow).starts_with("The schema is so slow that it rests"));
    assert!(ask(other).ends_with("takes too long."), "the child gets it");
}

#[test]
fn a_confined_process_gets_no_more_than_its_memory() {
    const BYTES_MAX: usize = 64 << 20;
    if is_child() {
        ringlog_rt::confine_process(c"confined", BYTES_MAX as u64).unwrap();
        let fits = |bytes| std::hint::black_box(&mut Vec::<u8>::new()).try_reserve(bytes).is_ok();
        return assert_eq!((fits(BYTES_MAX / 4), fits(2 * BYTES_MAX)), (true, false));
    }
    let mut child = std::process::Command::new("/proc/self/exe");
    child.args(["--exact", "tests::a_confined_process_gets_no_more_than_its_memory"]);
    let output = child.env_clear().env("MIMALLOC_ARENA_RESERVE", "0").output().unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).contains("1 passed"), "{output:?}");
}

#[test]
fn nothing_is_decoded_after_the_deadline() {
    let mut registry = with_schemas("JSON", &["{}"], &[]);
    let mut decoder = registry.decoder();
    decoder.set_deadline(Instant::now());
    assert!(shown(decoder.decode(&framed(1, b"1"))).contains("no time left"));
}
