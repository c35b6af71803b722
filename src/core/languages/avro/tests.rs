//! Schemas are written with `'` for `"`.

mod hostile;
mod payloads;
mod random;

use super::Avro;
use crate::{Finding, Form, Language, Severity, Source};
use ringlog_registry::SchemaType;

fn parse(texts: &[&str], is_new: bool) -> Result<Avro, String> {
    let files = texts.iter().map(|text| ("other".to_owned(), text.replace('\'', "\""))).collect();
    Avro::parse(&Source { schema_type: SchemaType::Avro, files }, is_new)
}

fn avro(text: &str) -> Avro {
    parse(&[text], true).unwrap()
}

fn printed(texts: &[&str], form: Form) -> String {
    parse(texts, true).unwrap().print(form).replace('"', "'")
}

fn record(name: &str, fields: &str) -> String {
    format!("{{'type':'record','name':'{name}','fields':[{fields}]}}")
}

/// The record `R` with the field `v`. Further keys of the field may follow its type.
fn with_field(of: &str) -> String {
    record("R", &format!("{{'name':'v','type':{of}}}"))
}

fn findings(reader: &str, writer: &str) -> Vec<Finding> {
    Avro::compare(&avro(reader), &avro(writer))
}

#[test]
fn a_schema_is_stored_as_java_prints_it() {
    for (given, stored) in [
        ("{'type':'int','doc':'x'} // a", "'int'"),
        (
            "{'z':[1e7,1.10,-0,0.0001,5e-324],'type':'int'}",
            "{'type':'int','z':[1.0E7,1.1,0,1.0E-4,4.9E-324]}",
        ),
        (
            "{'aliases':['a.O','b.O','O'],'p':1,'size':2,'doc':'','name':'a.F','namespace':'b','type':'fixed'}",
            "{'type':'fixed','name':'F','namespace':'a','doc':'','size':2,'p':1,'aliases':['O','b.O']}",
        ),
        (
            &with_field("'float','p':0,'aliases':['w'],'order':'IGNORE','default':'NaN','doc':'d'"),
            &with_field("'float','doc':'d','default':'NaN','order':'ignore','aliases':['w'],'p':0"),
        ),
        (
            &format!("[{},{{'type':'fixed','name':'F','size':1}}]", with_field("'F'")),
            &format!("[{},'F']", with_field("{'type':'fixed','name':'F','size':1}")),
        ),
        (
            &format!("[{},{}]", record("E", ""), with_field(&record("E", ""))),
            &format!("[{},{}]", record("E", ""), with_field("'E'")),
        ),
    ] {
        assert_eq!(printed(&[given], Form::Stored), stored);
    }
}

/// The hashes of likenesses are stored, so these texts must never change.
#[test]
fn a_likeness_sorts_what_has_no_order_and_inlines_references() {
    let reference =
        "{'type':'enum','name':'a.E','symbols':['Y','X'],'z':{'b':1,'a':2},'y':1e1,'aliases':['Q','P']}";
    let text = with_field("['null','a.E'],'default':'X','aliases':['x','w'],'doc':''");
    let inlined = "{'type':'enum','name':'E','namespace':'a','symbols':['Y','X'],'y':10.0,'z':{'a':2,'b':1},'aliases':['P','Q']}";
    let likeness = with_field(&format!("['null',{inlined}],'doc':'','default':'X','aliases':['w','x']"));
    assert_eq!(printed(&[reference, &text], Form::Likeness), likeness);
    assert_eq!(printed(&[&printed(&[reference, &text], Form::Resolved)], Form::Likeness), likeness);
    assert!(printed(&[reference, &text], Form::Stored).contains("['null','a.E']"));
}

#[test]
fn normalizing_converts_defaults_and_sorts_properties() {
    for (given, normalized) in [
        ("'double','default':1", "'double','default':1.0"),
        ("'float','default':16777217", "'float','default':1.6777216E7"),
        (
            "{'type':'int','b':1,'a':1,'logicalType':'date'}",
            "{'type':'int','logicalType':'date','a':1,'b':1}",
        ),
        ("{'type':'long','logicalType':'date','a':1}", "{'type':'long','a':1,'logicalType':'date'}"),
        ("'bytes','default':'é€'", "'bytes','default':'é?'"),
        ("['null','string'],'default':'x'", "['null','string']"),
        ("['string','null'],'default':null", "['string','null'],'default':null"),
        (
            "{'type':'array','items':'float'},'default':[1]",
            "{'type':'array','items':'float'},'default':[1.0]",
        ),
    ] {
        assert_eq!(printed(&[&with_field(given)], Form::Normalized), with_field(normalized));
    }
}

#[test]
fn a_bad_schema_is_refused_with_the_place_and_the_cause() {
    let item = record("I", "{'name':'n','type':'int'}");
    for (field, error, only_if_new) in [
        (
            "'int','default':2147483648",
            "in the field R.v: the default 2147483648 doesn't fit the type int",
            true,
        ),
        ("'string','default':null", "to allow null, use a union", true),
        (&format!("{item},'default':{{'m':1}}"), "doesn't fit the type record I", true),
        (&record("db-1.I", ""), "in the type I: \"db-1\" is no valid name", true),
        ("{'type':'enum','name':'E','symbols':['1']}", "\"1\" is no valid name", true),
        ("'Missing'", "in the field R.v: the type \"Missing\" is unknown", false),
        ("['int',{'type':'int','logicalType':'date'}]", "two branches of the type int", false),
        ("['null',['int']]", "a union can't be a branch", false),
        ("{'type':'array'}", "the key \"items\" is missing", false),
        ("{'type':'fixed','name':'F','size':-1}", "in the type F: \"size\" must be", false),
        ("{'type':'enum','name':'E','symbols':['A','A']}", "the name \"A\" is used twice", false),
        ("{'type':'enum','name':'E','symbols':['A'],'default':'B'}", "isn't one of the symbols", false),
        ("'int','order':'up'", "\"order\" must be", false),
        (&record("R", ""), "defined twice", false),
        (&record("int", ""), "belongs to a primitive", false),
    ] {
        let text = with_field(field);
        let found = parse(&[&text], true).err().unwrap();
        assert!(found.contains(error), "{found}");
        assert_eq!(parse(&[&text], false).is_ok(), only_if_new, "{text}");
    }
}

#[test]
fn the_rules_are_those_of_java() {
    let symbols = |rest: &str| format!("{{'type':'enum','name':'E','symbols':{rest}}}");
    let fixed = |name: &str, size: &str| format!("{{'type':'fixed','name':'{name}','size':{size}}}");
    let decimal =
        |scale: u8| format!("{{'type':'bytes','logicalType':'decimal','precision':9,'scale':{scale}}}");
    let time = |unit: &str| format!("{{'type':'long','logicalType':'timestamp-{unit}'}}");
    let (a, b) = ("{'name':'a','type':'int'}", "{'name':'b','type':'int','aliases':['a']}");
    let both = record("I", &format!("{a},{}", a.replace("'a'", "'b'")));
    for (reader, writer, rules) in [
        ("'float'", "'long'", ""),
        ("'int'", "'long'", "TYPE_MISMATCH"),
        ("'string'", "'bytes'", ""),
        ("['null','double']", "['int','float']", ""),
        ("'int'", "['null','int']", "TYPE_MISMATCH"),
        ("['null','int']", "'long'", "MISSING_UNION_BRANCH"),
        ("{'type':'map','values':'int'}", "{'type':'array','items':'int'}", "TYPE_MISMATCH"),
        (&symbols("['A']"), &symbols("['A','B']"), "MISSING_ENUM_SYMBOLS"),
        (&symbols("['A'],'default':'A'"), &symbols("['B']"), ""),
        (&fixed("a.F", "1"), &fixed("b.F", "2"), "FIXED_SIZE_MISMATCH"),
        (&fixed("a.G", "1,'aliases':['F']"), &fixed("b.F", "1"), "NAME_MISMATCH"),
        (&format!("[{}]", fixed("a.G", "1,'aliases':['b.F']")), &fixed("b.F", "1"), ""),
        (&format!("[{},{}]", fixed("a.F", "1"), fixed("b.F", "2")), &fixed("a.F", "2"), ""),
        (&record("I", a), &record("I", ""), "READER_FIELD_MISSING_DEFAULT_VALUE"),
        (&record("I", b), &record("I", a), ""),
        (&record("I", b), &both, "AMBIGUOUS_ALIAS"),
        (&record("I", &format!("{b},{a}")), &record("I", a), "warning AMBIGUOUS_ALIAS"),
        (&decimal(4), &decimal(2), "warning LOGICAL_TYPE_CHANGED"),
        (&format!("['null',{}]", time("micros")), &time("millis"), "warning LOGICAL_TYPE_CHANGED"),
        (&time("millis"), "'long'", ""),
    ] {
        let rule = |it: Finding| {
            if it.severity == Severity::Warning { format!("warning {}", it.rule) } else { it.rule }
        };
        let found: Vec<_> =
            findings(&with_field(reader), &with_field(writer)).into_iter().map(rule).collect();
        assert_eq!(found.join(", "), rules, "{reader} reads {writer}");
    }
}

#[test]
fn a_finding_names_the_field_both_types_and_the_remedy() {
    let order = |of: &str| {
        let item = record("Item", &format!("{{'name':'price','type':{of}}},{{'name':'tax','type':{of}}}"));
        record("Order", &format!("{{'name':'items','type':['null',{{'type':'array','items':{item}}}]}}"))
    };
    let [price, tax] = findings(&order("'int'"), &order("['null','int']")).try_into().unwrap();
    assert_eq!([price.field, tax.field], ["Order.items.price", "Order.items.tax"]);
    assert_eq!([price.reader_type.unwrap(), price.writer_type.unwrap()], ["int", "[null, int]"]);
    assert_eq!(price.cause, "A value of the type null can't be read as int.");
    assert!(price.reader_remedy.starts_with("Keep the type [null, int]"));
    assert!(price.writer_remedy.starts_with("Keep the type int"));

    let [missing] = findings(&with_field("'int'"), &record("R", "")).try_into().unwrap();
    assert_eq!(
        (&*missing.field, missing.reader_type.as_deref(), missing.writer_type),
        ("R.v", Some("int"), None)
    );
}
