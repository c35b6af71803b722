//! Schemas on which a plain recursion would overflow the stack or never end.

use super::*;

const COUNT: usize = 5000;

fn list(count: usize, item: impl Fn(usize) -> String) -> String {
    (0..count).map(item).collect::<Vec<_>>().join(",")
}

/// A union of records, each of which has the one before it in every field.
fn chain(first: &str, fields: usize) -> String {
    let link = |nth| {
        record(&format!("T{}", nth + 1), &list(fields, |it| format!("{{'name':'f{it}','type':'T{nth}'}}")))
    };
    format!("[{},{}]", record("T0", &format!("{{'name':'v','type':{first}}}")), list(COUNT, link))
}

#[test]
fn long_chains_and_exponential_expansions_are_compared_and_compiled() {
    let last = [&[0x90, 0x4e][..], &[0x90, 0x4e, 1]];
    let (nulls, booleans) = (avro(&chain("'null'", 2)), avro(&chain("'boolean'", 1)));
    assert_eq!(Avro::compare(&nulls, &nulls), []);
    assert_eq!(Avro::compare(&nulls, &booleans).len(), 20);
    assert_eq!(last.map(|it| nulls.shape().check(it).is_ok()), [true, false]);
    assert_eq!(last.map(|it| booleans.shape().check(it).is_ok()), [false, true]);
}

#[test]
fn a_schema_whose_stored_text_would_be_too_deep_is_refused() {
    let error = parse(&[&chain("'int'", 1), &format!("'T{COUNT}'")], true).err().unwrap();
    assert!(error.contains("more than 100 levels deep"), "{error}");
}

#[test]
fn branches_that_share_a_name_are_compared_within_a_budget() {
    let union = |space: &str| {
        avro(&format!(
            "[{}]",
            list(1000, |it| format!("{{'type':'fixed','name':'{space}{it}.F','size':{it}}}"))
        ))
    };
    assert_eq!(Avro::compare(&union("a"), &union("a")), []);
    assert_eq!(Avro::compare(&union("a"), &union("b"))[0].rule, "TOO_COMPLEX");
}

#[test]
fn a_default_that_needs_exponential_time_is_refused() {
    let branch = |name| record(name, "{'name':'v','type':['A','B']}");
    let default = format!("{}1{}", "{'v':".repeat(60), "}".repeat(60));
    let text = with_field(&format!("[{},{}],'default':{default}", branch("A"), branch("B")));
    assert!(parse(&[&text], true).err().unwrap().contains("too many branches"));
}
