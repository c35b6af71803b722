//! Runs every fuzz target on its seeds and on mutations of them, as part of `cargo test`. This keeps the targets
//! compiling and their seeds useful, and catches regressions of bugs that a fuzzer found. `ci/faults/fuzz` runs the
//! real fuzzer.

use crate::counting::measure;
use crate::fuzz::mutate::mutate;
use crate::fuzz::{FuzzTarget, TARGETS, seeds::seeds};
use ringlog_base::random::Random;
use ringlog_seeds::Seeds;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

const SEED: u64 = 1;
/// Mutations per target and seed. More would take long for the decompressors.
const MUTATIONS: u64 = 1000;

fn run_input(target: &FuzzTarget, input: &[u8], name: &str) {
    let outcome = catch_unwind(AssertUnwindSafe(|| measure(|| (target.body)(input))));
    let Ok(((), taken)) = outcome else { panic!("{name} panicked on {input:02x?}") };
    let (per_byte, at_least) = target.memory;
    let bound = at_least + per_byte * input.len();
    assert!(taken.peak_bytes <= bound, "{name} held {} bytes for {input:02x?}", taken.peak_bytes);
}

fn run_target(name: &str) {
    let target = TARGETS.iter().find(|target| target.name == name).expect("a target");
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/compat/golden");
    let seeds = seeds(name, &golden);
    seeds.iter().for_each(|seed| run_input(target, seed, name));
    let pick = |random: &mut Random| usize::try_from(random.below(seeds.len() as u64)).expect("an index");
    Seeds::new(2, 20).run(|seed| {
        let mut random = Random::stream(SEED, seed);
        for _ in 0..MUTATIONS {
            let (one, other) = (pick(&mut random), pick(&mut random));
            let input = mutate(&seeds[one], &seeds[other], &mut random);
            run_input(target, &input, name);
        }
    });
}

#[test]
fn http_login_survives() {
    run_target("http_login");
}

#[test]
fn acl_host_survives() {
    run_target("acl_host");
}

#[test]
fn avro_payload_survives() {
    run_target("avro_payload");
}

#[test]
fn avro_schema_survives() {
    run_target("avro_schema");
}

#[test]
fn batch_survives() {
    run_target("batch");
}

#[test]
fn certificate_survives() {
    run_target("certificate");
}

#[test]
fn checkpoint_survives() {
    run_target("checkpoint");
}

#[test]
fn config_survives() {
    run_target("config");
}

#[test]
fn decompress_gzip_survives() {
    run_target("decompress_gzip");
}

#[test]
fn decompress_lz4_survives() {
    run_target("decompress_lz4");
}

#[test]
fn decompress_snappy_survives() {
    run_target("decompress_snappy");
}

#[test]
fn decompress_zstd_survives() {
    run_target("decompress_zstd");
}

#[test]
fn journal_survives() {
    run_target("journal");
}

#[test]
fn journal_files_survives() {
    run_target("journal_files");
}

#[test]
fn json_schema_survives() {
    run_target("json_schema");
}

#[test]
fn key_store_survives() {
    run_target("key_store");
}

#[test]
fn peer_survives() {
    run_target("peer");
}

#[test]
fn protobuf_payload_survives() {
    run_target("protobuf_payload");
}

#[test]
fn protobuf_schema_survives() {
    run_target("protobuf_schema");
}

#[test]
fn record_survives() {
    run_target("record");
}

#[test]
fn request_survives() {
    run_target("request");
}

#[test]
fn response_survives() {
    run_target("response");
}

#[test]
fn sasl_survives() {
    run_target("sasl");
}

#[test]
fn scan_survives() {
    run_target("scan");
}

#[test]
fn segment_header_survives() {
    run_target("segment_header");
}

#[test]
fn tier_survives() {
    run_target("tier");
}

#[test]
fn share_state_survives() {
    run_target("share_state");
}
