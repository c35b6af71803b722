use super::JsonSchema;
use crate::language::{Finding, Form, Language, Severity, Source};
use ringlog_base::random::Random;
use ringlog_registry::SchemaType;
use ringlog_seeds::Seeds;

/// The texts have `'` for `"`. `@4`, `@2019` and `@2020` name a draft, and `@closed` closes an object.
fn source(references: &[(&str, &str)], text: &str) -> Source {
    let expand = |text: &str| {
        text.replace("@4", "'$schema':'http://json-schema.org/draft-04/schema#'")
            .replace("@2019", "'$schema':'https://json-schema.org/draft/2019-09/schema'")
            .replace("@2020", "'$schema':'https://json-schema.org/draft/2020-12/schema'")
            .replace("@closed", "'additionalProperties':false")
            .replace('\'', "\"")
    };
    let files =
        references.iter().chain(&[("", text)]).map(|(name, text)| ((*name).into(), expand(text))).collect();
    Source { schema_type: SchemaType::Json, files }
}

fn parse(text: &str) -> JsonSchema {
    JsonSchema::parse(&source(&[], text), true).unwrap_or_else(|error| panic!("{error} in {text:.300}"))
}

fn compare(reader: &str, writer: &str) -> Vec<Finding> {
    JsonSchema::compare(&parse(reader), &parse(writer))
}

/// The gravest finding: `ok`, `warn`, `lenient`, or the rule that refuses.
fn verdict(reader: &str, writer: &str) -> String {
    compare(reader, writer).first().map_or("ok".into(), |finding| match finding.severity {
        Severity::Warning => "warn".into(),
        Severity::IncompatibleIfStrict => "lenient".into(),
        Severity::Incompatible => finding.rule.clone(),
    })
}

/// Each case has the old schema, the new one, and the verdicts for BACKWARD and FORWARD.
fn check(table: &str) {
    let cells: Vec<_> = table.split(['|', '\n']).map(str::trim).filter(|cell| !cell.is_empty()).collect();
    for case in cells.chunks(3) {
        let verdicts = format!("{} {}", verdict(case[1], case[0]), verdict(case[0], case[1]));
        assert_eq!(verdicts, case[2], "from {} to {}", case[0], case[1]);
    }
}

#[test]
fn plain_values() {
    check(
        "{'type':'integer'} | {'type':'number'} | ok TYPE_NARROWED
        {'type':'boolean'} | true | ok TYPE_CHANGED
        false | {'type':'null'} | ok TYPE_CHANGED
        {'minLength':2} | {'minLength':2,'type':'string'} | warn ok
        {'minLength':2} | {'minLength':1} | ok MIN_LENGTH_INCREASED
        {'pattern':'a'} | {'pattern':'b'} | PATTERN_CHANGED PATTERN_CHANGED
        {'type':'string'} | {'type':'string','format':'uuid'} | warn ok
        {'type':'integer'} | {'type':'integer','format':'int64'} | ok ok
        {'minimum':-2.50} | {'minimum':-25e-1} | ok ok
        {'minimum':-3} | {'minimum':-20} | ok MINIMUM_INCREASED
        {'maximum':9007199254740992} | {'maximum':9007199254740993} | ok MAXIMUM_DECREASED
        {'exclusiveMaximum':0} | {'exclusiveMaximum':1e-999999999} | ok EXCLUSIVE_MAXIMUM_DECREASED
        {@4,'minimum':1} | {@4,'minimum':1,'exclusiveMinimum':true} | warn ok
        {'multipleOf':0.5} | {'multipleOf':0.125} | ok MULTIPLE_OF_EXPANDED
        {'multipleOf':1e999999999} | {'multipleOf':3} | MULTIPLE_OF_CHANGED MULTIPLE_OF_CHANGED
        {'enum':[1,{'a':0,'b':0}]} | {'enum':[{'b':0,'a':-0.0},1.0,2]} | ok ENUM_ARRAY_NARROWED
        {'const':1} | {'enum':[1]} | TYPE_CHANGED TYPE_CHANGED
        {'not':{'maxLength':5}} | {'not':{'maxLength':4}} | ok NOT_TYPE_EXTENDED
        {'if':{'const':1},'then':false} | {'if':{'const':1}} | ok warn
        {'if':{'const':1},'then':false} | {'if':{'const':2},'then':false} | warn warn",
    );
}

#[test]
fn objects() {
    check(
        "{'type':'object'} | {'type':'object','properties':{'p':{'type':'null'}}} | lenient ok
        {'properties':{}} | {'properties':{'p':{'title':'any'}}} | ok ok
        {'properties':{}} | {'properties':{'p':{'const':1}},'required':['p']}
            REQUIRED_PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL ok
        {'properties':{}} | {'properties':{'p':{'const':1,'default':1}},'required':['p']} | lenient ok
        {@closed} | {@closed,'properties':{'p':{'const':1}}} | ok lenient
        {@closed} | {@closed,'properties':{'p':{}},'required':['p']}
            REQUIRED_PROPERTY_ADDED_TO_UNOPEN_CONTENT_MODEL lenient
        {'properties':{'p':{}}} | {'properties':{'p':{}},'required':['p']} | REQUIRED_ATTRIBUTE_ADDED ok
        {'properties':{'p':{}}} | {'properties':{'p':{'default':1}},'required':['p']} | warn ok
        {'required':[]} | {'required':['p']} | warn ok
        {'required':[]} | {@closed} | lenient ok
        {'additionalProperties':{'const':1}} | {'additionalProperties':{'const':1},'properties':{'p':{}}}
            ok PROPERTY_REMOVED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL
        {'patternProperties':{'^p':{'enum':[1,2]}}} | {'properties':{'p1':{'enum':[1]}}}
            PROPERTY_ADDED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL warn
        {'patternProperties':{'^p':false}} | {'patternProperties':{'^p':false},'properties':{'q':{'const':2}}} | warn ok
        {'patternProperties':{'(?!p)':{'enum':[1]}}} | {'patternProperties':{'(?!p)':{'enum':[]}}} | warn ok
        {'maxProperties':2} | {'maxProperties':2,'propertyNames':{'maxLength':3}} | warn ok
        {'dependencies':{'p':['q']}} | {@2020,'dependentRequired':{'p':['q','r']}} | DEPENDENCY_ARRAY_EXTENDED ok
        {'dependencies':{}} | {'dependencies':{'p':{'required':['q']}}} | DEPENDENCY_SCHEMA_ADDED ok
        {@2019,'anyOf':[{'properties':{'p':{}}},true],'unevaluatedProperties':false}
            {@2019,'anyOf':[{'properties':{'p':false}},true],'unevaluatedProperties':false} | warn ok
        {@2019,'allOf':[{'properties':{'p':{}}}],'unevaluatedProperties':false}
            {@2019,'allOf':[{'properties':{'p':{},'q':{}}}],'unevaluatedProperties':false} | ok warn",
    );
}

#[test]
fn arrays() {
    check(
        "{'type':'array'} | {'type':'array','items':{'type':'null'}} | TYPE_CHANGED ok
        {'items':[{}]} | {'items':[{},{'type':'null'}]} | ITEM_ADDED_TO_OPEN_CONTENT_MODEL ok
        {'items':[{}],'additionalItems':false} | {@2020,'prefixItems':[{},{}],'items':false}
            ok ITEM_REMOVED_FROM_CLOSED_CONTENT_MODEL
        {@2020,'items':{'type':'integer'}} | {@2020,'prefixItems':[{'type':'number'}],'items':{'type':'integer'}}
            ok TYPE_NARROWED
        {'uniqueItems':false} | {'uniqueItems':true} | UNIQUE_ITEMS_ADDED ok
        {'maxItems':2} | {'maxItems':3,'contains':{'const':1}} | warn MAX_ITEMS_DECREASED
        {@2019,'contains':{},'minContains':0} | {@2019,'contains':{}} | warn ok",
    );
}

#[test]
fn combined_types() {
    check(
        "{'type':['null','string']} | {'oneOf':[{'type':'string'},{'type':'null'}]} | COMBINED_TYPE_CHANGED ok
        {'type':['null','string']} | {'type':['array','string','null']} | ok SUM_TYPE_NARROWED
        {'type':'string','enum':['a']} | {'anyOf':[{'type':'string','enum':['a','b']},{'type':'null'}]}
            ok COMBINED_TYPE_CHANGED
        {'type':['null','string']} | {'type':['null','string'],'enum':['a',null]} | COMBINED_TYPE_CHANGED ok
        {'anyOf':[{'type':'integer'},{'type':'number'}]} | {'anyOf':[{'type':'number'},{'type':'integer'}]} | ok ok
        {'anyOf':[{'const':1},{'const':2}]} | {'anyOf':[{'const':3},{'const':1}]} | ENUM_ARRAY_CHANGED ENUM_ARRAY_CHANGED
        {'allOf':[{'minimum':1},{'maximum':9}]} | {'allOf':[{'maximum':9},{'minimum':1},{'enum':[2]}]}
            PRODUCT_TYPE_EXTENDED ok
        {'allOf':[{'minimum':1},{'maximum':9}]} | {'oneOf':[{'minimum':1},{'maximum':9}]}
            COMBINED_TYPE_CHANGED COMBINED_TYPE_CHANGED
        {'type':'integer'} | {'oneOf':[{'type':'integer'},{'type':'number'}]} | warn TYPE_CHANGED
        {'type':'object','properties':{'kind':{'const':1}},'required':['kind']}
            {'oneOf':[{'properties':{'kind':{'const':2}}},{'properties':{'kind':{'const':1}}}]} | ok TYPE_CHANGED
        {'oneOf':[{'type':'null'},{'type':'object'}]}
            {'oneOf':[{'type':'null'},{'type':'object','properties':{'p':{'type':'string'}}}]} | lenient ok",
    );
}

#[test]
fn references_within_the_text() {
    check(
        "{'type':'null'} | {'$ref':'#/$defs/a~1b%20c/0','type':'string','$defs':{'a/b c':[{'type':'null'}]}} | ok ok
        {'type':'null'} | {@2020,'$ref':'#n','enum':[],'$defs':{'a':{'$anchor':'n','type':'null'}}} | TYPE_CHANGED ok
        {'type':'null'} | {'$id':'x:/a/b','$ref':'c#/not','$defs':{'c':{'$id':'/a/c','not':{'type':'null'}}}} | ok ok
        {'items':{'$ref':'#'},'maxItems':2} | {'items':{'items':{'$ref':'#'},'maxItems':3},'maxItems':2}
            ok MAX_ITEMS_DECREASED",
    );
}

#[test]
fn references_to_other_schemas() {
    let order = |id: &str, amount: &str| {
        let references =
            [("base/amount.json", amount), ("shop/item.json", "{'items':{'$ref':'../base/amount.json'}}")];
        let text = format!("{{{id}'properties':{{'lines':{{'$ref':'./shop/item.json#'}}}}}}");
        JsonSchema::parse(&source(&references, &text), true).unwrap()
    };
    for id in ["", "'$id':'https://example.com/schemas/order.json',"] {
        let findings = JsonSchema::compare(&order(id, "{'type':'integer'}"), &order(id, "{'type':'number'}"));
        assert_eq!(findings.iter().map(|finding| &finding.field).collect::<Vec<_>>(), ["$.lines[]"]);
    }
}

#[test]
fn a_finding_names_the_field_the_types_and_the_remedy() {
    let order = |properties: &str| {
        format!(
            "{{'title':'Order','properties':{{'lines':{{'type':['null','array'],'items':{{'properties':{properties}}}}}}}}}"
        )
    };
    let reader = order("{'note':{'type':'string'},'sku':{'type':'string','maxLength':8}}");
    let findings = compare(&reader, &order("{'sku':{'type':'string'}}"));
    let [limit, added] = &findings[..] else { panic!("{findings:?}") };
    assert_eq!(limit.field, "Order.lines[].sku");
    assert_eq!(limit.reader_type.as_deref(), Some("string (maxLength 8)"));
    assert_eq!(limit.writer_type.as_deref(), Some("string"));
    assert_eq!(limit.reader_remedy, "Remove `maxLength`, or make it no stricter than it was.");
    assert_eq!(added.field, "Order.lines[].note");
    assert_eq!(added.rule, "OPTIONAL_PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL");
    assert_eq!(added.writer_type, None);
    assert!(added.cause.contains("may already hold `note`") && added.reader_remedy.contains("LENIENT"));
}

#[test]
fn only_a_new_schema_must_be_valid() {
    for (text, error) in [
        ("[]", "at #: expected a schema"),
        ("{'items':[{'type':'int'}]}", "at #/items/0/type: expected null, boolean"),
        (
            "{'type':'string','required':true}",
            "at #/required: expected an array of property names, but found true",
        ),
        ("{'maxLength':1.5}", "at #/maxLength: expected an integer"),
        ("{'exclusiveMinimum':true}", "at #/exclusiveMinimum: expected a number"),
        ("{@4,'exclusiveMinimum':1}", "at #/exclusiveMinimum: expected true or false"),
        ("{@2020,'items':[]}", "at #/items: expected a schema"),
        ("{'pattern':'[(]('}", "at #/pattern: the regular expression [(]( lacks a closing bracket"),
        ("{'$ref':'#/definitions/a'}", "at #/$ref: #/definitions/a is not in the schema"),
        (
            "{'$ref':'other.json'}",
            "at #/$ref: other.json is not in the schema or its references; the registry fetches",
        ),
        ("{'allOf':[{'$ref':'#'}]}", "at #: a chain of `$ref` leads back to itself"),
    ] {
        let found = JsonSchema::parse(&source(&[], text), true).err().unwrap_or_default();
        assert!(found.starts_with(error), "{text}: {found}");
        assert!(JsonSchema::parse(&source(&[], text), false).is_ok());
    }
}

#[test]
fn forms_keep_the_digits_and_only_normalizing_sorts() {
    let schema =
        parse("{ 'x': [2.50, 12e2, -0, -0.0, 0.0000001, 1e-6, 1.5e1, 1e99999999999], 'a': '\\u0041' }");
    let numbers = r#""x":[2.50,1.2E+3,0,0.0,1E-7,0.000001,15,1e99999999999]"#;
    assert_eq!(schema.print(Form::Stored), format!(r#"{{{numbers},"a":"A"}}"#));
    assert_eq!(schema.print(Form::Likeness), schema.print(Form::Stored));
    assert_eq!(schema.print(Form::Normalized), format!(r#"{{"a":"A",{numbers}}}"#));
}

fn joined(count: usize, item: impl FnMut(usize) -> String) -> String {
    (0..count).map(item).collect::<Vec<_>>().join(",")
}

#[test]
fn long_chains_of_shared_definitions_are_compared_to_their_end() {
    for link in ["{'$ref':NEXT}", "{'properties':{'a':{'$ref':NEXT},'b':{'$ref':NEXT}}}"] {
        let links = joined(5000, |index| {
            format!("'{index}':{}", link.replace("NEXT", &format!("'#/d/{}'", index + 1)))
        });
        let chain = |end: &str| format!("{{'$ref':'#/d/0','d':{{{links},'5000':{{'type':'{end}'}}}}}}");
        let findings = compare(&chain("integer"), &chain("number"));
        assert!(matches!(&findings[..], [only] if only.rule == "TYPE_NARROWED" && only.field.len() < 100));
    }
}

#[test]
fn wide_schemas_get_a_verdict_with_few_findings() {
    let object =
        |of| format!("{{'properties':{{{}}}}}", joined(5000, |index| format!("'{index}':{{'type':'{of}'}}")));
    assert_eq!(compare(&object("null"), &object("string")).len(), 50);
    let rising = joined(2000, |index| format!("{{'const':{index}}}"));
    let falling = joined(2001, |index| format!("{{'const':{}}}", 2000 - index));
    assert_eq!(verdict(&format!("{{'oneOf':[{falling}]}}"), &format!("{{'oneOf':[{rising}]}}")), "ok");
}

#[test]
fn a_comparison_that_runs_out_of_steps_is_a_refusal() {
    let patterns = |name| {
        format!("{{'patternProperties':{{{}}}}}", joined(1500, |index| format!("'{name}{index}':{{}}")))
    };
    let findings = compare(&patterns("a"), &patterns("b"));
    assert!(
        matches!(&findings[..], [only] if only.severity == Severity::Incompatible && only.cause.contains("too many"))
    );
}

fn random_schema(random: &mut Random, depth: u64) -> String {
    const KEYWORDS: [&str; 24] = [
        "'type':'object'",
        "'type':['integer','string','array']",
        "'enum':[1.0,'é',[]]",
        "'const':null",
        "'minimum':-1.5e-9",
        "'multipleOf':0",
        "'pattern':'^a'",
        "'required':['a']",
        "'properties':{'a':?,'b':?}",
        "'patternProperties':{'a':?,'(?=b)':?}",
        "'additionalProperties':?",
        "'unevaluatedProperties':?",
        "'propertyNames':?",
        "'dependentSchemas':{'a':?}",
        "'items':{'$ref':'#'}",
        "'items':?",
        "'prefixItems':[?,?]",
        "'contains':?,'maxContains':2",
        "'unevaluatedItems':?",
        "'not':?",
        "'if':?,'then':?",
        "'allOf':[?,?]",
        "'anyOf':[?,?]",
        "'oneOf':[?,?,?]",
    ];
    if depth == 0 {
        return ["true", "false", "{'type':'number'}"][random.below(3) as usize].to_owned();
    }
    let keywords = joined(random.below(4) as usize, |_| {
        let pieces = KEYWORDS[random.below(24) as usize].split_inclusive('?');
        let fill = |piece: &str| match piece.strip_suffix('?') {
            Some(start) if !start.ends_with('(') => start.to_owned() + &random_schema(random, depth - 1),
            _ => piece.to_owned(),
        };
        pieces.map(fill).collect()
    });
    format!("{{{keywords}}}")
}

fn random_root(random: &mut Random) -> String {
    format!("{{{}'allOf':[{}]}}", if random.chance(50) { "@2020," } else { "" }, random_schema(random, 3))
}

#[test]
fn a_printed_schema_parses_again_and_is_compatible_with_its_source() {
    Seeds::new(300, 30_000).run(|seed| {
        let text = random_root(&mut Random::new(seed));
        for form in [Form::Stored, Form::Normalized] {
            let printed = parse(&text).print(form);
            assert_eq!(parse(&printed).print(form), printed);
            assert_eq!(compare(&printed, &text), [], "{text}");
        }
    });
}

#[test]
fn damaged_texts_never_panic() {
    let outcomes = Seeds::new(1000, 100_000).run(|seed| {
        let random = &mut Random::new(seed);
        let text = random_root(random);
        let mut damaged: Vec<_> = text.chars().collect();
        let [from, to] = [(); 2].map(|()| random.below(damaged.len() as u64) as usize);
        damaged[to] = damaged[from];
        let parsed = JsonSchema::parse(&source(&[], &String::from_iter(damaged)), random.chance(50));
        let other = parse(&random_root(random));
        parsed.map_or(0, |schema| {
            JsonSchema::compare(&schema, &other).len() + JsonSchema::compare(&other, &schema).len()
        })
    });
    outcomes.assert_mean_above(0.2, "findings", |findings| *findings as u64);
}
