//! The metadata and the rules that a schema may carry, and the GUID of it all. Clients run the rules; the registry keeps them.
//!
//! Both are kept in one form, with sorted keys and without empty parts, so that equal ones have equal texts.

use crate::body::{list, text};
use md5::{Digest, Md5};
use ringlog_base::SortedSet;
use ringlog_registry::{Guid, Schema};
use serde_json::{Map, Value, json};

const BYTES_MAX: usize = 256 << 10;
const RULE_LISTS: [&str; 3] = ["migrationRules", "domainRules", "encodingRules"];
/// The property in which a schema names its own version, so that an old text can become the latest version again.
const STAMP: &str = "confluent:version";

/// A part is null if the client has left it out, and an empty object if the client wants none.
#[derive(Clone, Debug, Default)]
pub(crate) struct Contract {
    pub(crate) metadata: Value,
    pub(crate) rule_set: Value,
}

impl Contract {
    pub(crate) fn of(schema: &Schema) -> Self {
        Contract { metadata: stored_object(&schema.metadata), rule_set: stored_object(&schema.rule_set) }
    }

    /// Takes the parts that were left out from `other`.
    pub(crate) fn or(&self, other: &Contract) -> Self {
        let or = |own: &Value, other: &Value| if own.is_null() { other.clone() } else { own.clone() };
        Contract {
            metadata: or(&self.metadata, &other.metadata),
            rule_set: or(&self.rule_set, &other.rule_set),
        }
    }

    /// Lays the contract over the defaults of the settings, and their overrides over that.
    pub(crate) fn configured(&self, config: &Value) -> Result<Self, String> {
        let layers = |default: &str, own, over: &str| merge(&merge(&config[default], own), &config[over]);
        Ok(Contract {
            metadata: metadata(&layers("defaultMetadata", &self.metadata, "overrideMetadata"))?,
            rule_set: rule_set(&layers("defaultRuleSet", &self.rule_set, "overrideRuleSet"))?,
        })
    }

    pub(crate) fn property(&self, key: &str) -> Option<&str> {
        self.metadata["properties"][key].as_str()
    }

    pub(crate) fn stamp(&self) -> Option<&str> {
        self.property(STAMP)
    }

    pub(crate) fn stamped(mut self, number: Option<i32>) -> Self {
        if number.is_some() || self.stamp().is_some() {
            self.metadata["properties"][STAMP] = number.map(|it| it.to_string()).into();
            self.metadata = pruned(&self.metadata);
        }
        self
    }

    pub(crate) fn has_rule_type(&self, rule_type: &str) -> bool {
        let mut rules = RULE_LISTS.iter().flat_map(|key| list(&self.rule_set, key).unwrap_or_default());
        rules.any(|rule| rule["type"] == rule_type)
    }

    pub(crate) fn is_that_of(&self, schema: &Schema) -> bool {
        stored_text(&self.metadata) == schema.metadata && stored_text(&self.rule_set) == schema.rule_set
    }

    /// The version that a schema names in its metadata doesn't count.
    pub(crate) fn is_like_that_of(&self, schema: &Schema) -> bool {
        let texts = |it: Contract| [&it.metadata, &it.rule_set].map(stored_text);
        texts(self.clone().stamped(None)) == texts(Contract::of(schema).stamped(None))
    }

    /// Completes a schema with this contract and its GUID. For the text, the references and the properties, the hashed bytes
    /// give the GUIDs that Confluent's registry was seen to give.
    pub(crate) fn seal(&self, schema: Schema) -> Schema {
        let mut bytes = schema.text.clone().into_bytes();
        for it in &schema.references {
            bytes.extend([it.name.as_bytes(), it.subject.as_bytes(), &it.version.to_be_bytes()].concat());
        }
        if let Some(properties) = self.metadata["properties"].as_object() {
            bytes.push(1);
            for (key, value) in properties {
                bytes.extend([key, value.as_str().unwrap_or_default()].concat().into_bytes());
            }
        }
        for (mark, part) in (2..).zip([&self.metadata["tags"], &self.metadata["sensitive"], &self.rule_set]) {
            if !is_empty(part) {
                bytes.push(mark);
                bytes.extend(part.to_string().into_bytes());
            }
        }
        let [metadata, rule_set] = [&self.metadata, &self.rule_set].map(stored_text);
        Schema { metadata, rule_set, guid: hash(&bytes), ..schema }
    }
}

pub(crate) fn hash(bytes: &[u8]) -> Guid {
    Guid(Md5::digest(bytes).into())
}

/// Parses JSON that this package has written. Nothing is an empty object.
pub(crate) fn stored_object(json: &str) -> Value {
    serde_json::from_slice(json.as_bytes()).ok().filter(Value::is_object).unwrap_or_else(|| json!({}))
}

fn stored_text(part: &Value) -> String {
    if is_empty(part) { String::new() } else { part.to_string() }
}

/// Checks the API's `metadata`, and brings it into the stored form.
pub(crate) fn metadata(sent: &Value) -> Result<Value, String> {
    if sent.is_null() {
        return Ok(Value::Null);
    }
    _ = members(sent, "metadata")?;
    let mut kept = json!({"sensitive": text_set(sent, "sensitive")?});
    for (path, _) in members(&sent["tags"], "tags")? {
        kept["tags"][path] = text_set(&sent["tags"], path)?;
    }
    for (key, value) in members(&sent["properties"], "properties")? {
        kept["properties"][key] = match value {
            Value::Null | Value::String(_) => value.clone(),
            Value::Bool(_) | Value::Number(_) => value.to_string().into(),
            _ => return Err(format!("The property {key} must be a string.")),
        };
    }
    bounded(pruned(&kept), "metadata")
}

/// Checks the API's `ruleSet`, and brings it into the stored form.
pub(crate) fn rule_set(sent: &Value) -> Result<Value, String> {
    _ = members(sent, "ruleSet")?;
    for key in RULE_LISTS {
        let mut names = SortedSet::new();
        for rule in list(sent, key)? {
            check_rule(rule)?;
            let name = text(rule, "name")?;
            if name.is_empty() || !names.insert(name) {
                return Err(format!("Each of the {key} needs a name of its own."));
            }
        }
    }
    bounded(pruned(sent), "ruleSet")
}

/// A rule that clients can't parse would keep them from reading the schema.
fn check_rule(rule: &Value) -> Result<(), String> {
    let modes = ["UPGRADE", "DOWNGRADE", "UPDOWN", "WRITE", "READ", "WRITEREAD"];
    for (key, words) in [("kind", &["TRANSFORM", "CONDITION"][..]), ("mode", &modes)] {
        if !rule[key].is_null() && !words.contains(&text(rule, key)?) {
            return Err(format!("A rule's {key} is one of {}.", words.join(", ")));
        }
    }
    for (key, _) in members(&rule["params"], "params")? {
        text(&rule["params"], key)?;
    }
    text_set(rule, "tags")?;
    ["doc", "type", "expr", "onSuccess", "onFailure"].iter().try_for_each(|key| text(rule, key).map(drop))
}

fn members<'a>(
    object: &'a Value,
    name: &str,
) -> Result<impl Iterator<Item = (&'a String, &'a Value)>, String> {
    match object {
        Value::Null | Value::Object(_) => Ok(object.as_object().into_iter().flatten()),
        _ => Err(format!("The value of {name} must be an object.")),
    }
}

fn text_set(object: &Value, key: &str) -> Result<Value, String> {
    let texts: Option<SortedSet<_>> = list(object, key)?.iter().map(Value::as_str).collect();
    texts.map(Value::from_iter).ok_or_else(|| format!("The array {key} may have only strings."))
}

fn bounded(part: Value, name: &str) -> Result<Value, String> {
    if part.to_string().len() > BYTES_MAX {
        return Err(format!("The {name} may have at most {} KiB.", BYTES_MAX >> 10));
    }
    Ok(part)
}

/// Some clients leave out what others write as null, `false` or an empty list.
fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) => true,
        Value::Array(items) => items.is_empty(),
        Value::Object(members) => members.is_empty(),
        _ => false,
    }
}

fn pruned(value: &Value) -> Value {
    match value {
        Value::Array(items) => items.iter().map(pruned).collect(),
        Value::Object(members) => {
            let members = members.iter().map(|(key, value)| (key.clone(), pruned(value)));
            members.filter(|(_, value)| !is_empty(value)).collect::<Map<_, _>>().into()
        }
        _ => value.clone(),
    }
}

/// Objects are merged by their keys, and lists of rules by the rules' names.
fn merge(under: &Value, over: &Value) -> Value {
    match (under, over) {
        (_, Value::Null) => under.clone(),
        (Value::Object(_), Value::Object(members)) => {
            let mut merged = under.clone();
            members.iter().for_each(|(key, value)| merged[key] = merge(&under[key], value));
            merged
        }
        (Value::Array(under), Value::Array(over)) => {
            let names: SortedSet<_> = over.iter().filter_map(|it| it["name"].as_str()).collect();
            let kept =
                under.iter().filter(|it| !it["name"].as_str().is_some_and(|name| names.contains(&name)));
            kept.chain(over).cloned().collect()
        }
        _ => over.clone(),
    }
}
