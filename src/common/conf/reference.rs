//! Generates `docs/reference/settings.md` from the tables of the settings.

use crate::BROKER_KEYS;
use crate::dynamic::{DYNAMIC_KEYS, runtime_settings};
use crate::topic::TOPIC_KEYS;

pub(super) fn code(value: &str) -> String {
    if value.is_empty() { "empty".to_owned() } else { format!("`{value}`") }
}

/// The default of a broker's setting, with that setting's name.
pub(super) fn of_broker(name: &str) -> String {
    let key = BROKER_KEYS.iter().find(|key| key.name == name).expect("the broker has the setting");
    format!("{} (`{name}`)", code(key.default))
}

fn table(rows: impl Iterator<Item = [String; 4]>) -> String {
    let rows =
        rows.map(|[name, default, values, doc]| format!("| `{name}` | {default} | {values} | {doc} |\n"));
    format!("| setting | default | values | meaning |\n|---|---|---|---|\n{}", rows.collect::<String>())
}

#[test]
fn the_reference_is_current() {
    let dynamic = DYNAMIC_KEYS.iter().map(|name| code(name)).collect::<Vec<_>>().join(", ");
    let runtime = table(
        runtime_settings()
            .map(|key| [key.name.to_owned(), code(key.default), key.kind.to_string(), key.doc.to_owned()]),
    );
    let topics = table(TOPIC_KEYS.iter().map(|key| {
        let values =
            key.unsupported.map_or_else(|| key.kind.to_string(), |why| format!("only the default: {why}"));
        [
            key.name.to_owned(),
            key.broker_key.map_or_else(|| code(key.default), of_broker),
            values,
            key.doc.to_owned(),
        ]
    }));
    let groups = table(crate::group::reference_rows());
    expect_test::expect_file!["../../../docs/reference/settings.md"].assert_eq(&format!(
        "<!-- Generated from src/common/conf. `UPDATE_EXPECT=1 cargo test -p ringlog-conf reference` rewrites it. -->
# Settings

A name in brackets is the broker's setting that gives the value.

## Brokers

[config/ringlog.toml](../../config/ringlog.toml) has every setting of a broker's file, with its default and its meaning.
`ringlog config alter` changes these while the broker runs: {dynamic}.

These can only be set with that command:

{runtime}
## Topics

{topics}
## Groups

A group's settings can be set before it exists, and changed while it runs. A range always includes the broker's value.

{groups}"
    ));
}
