//! Schemas in a backup.

use super::scenarios::{PAIR, SINGLE, run};
use super::{COLD, restore};
use crate::cluster::schemas::Answers;
use ringlog_seeds::Seeds;
use ringlog_tier::names;
use std::time::Duration;

#[test]
fn a_restore_has_every_schema_that_was_answered() {
    Seeds::new(2, 30).run(|seed| {
        run(seed, PAIR, COLD, async |old, _| {
            let (answers, until) = (Answers::default(), old.exec.now() + old.exec.micros(0, 3_000_000));
            answers.register_until(&old.cluster, &["a-value", "b-value"], || old.exec.now() > until).await;
            answers.register(&old.cluster, "a-value").await;
            let new = restore::replace(old, PAIR, 1, 2).await;
            answers.register(&new.cluster, "a-value").await;
            answers.check_all(&new.cluster).await;
        });
    });
}

#[test]
fn an_id_that_the_store_has_missed_is_not_given_again() {
    Seeds::new(1, 6).run(|seed| {
        run(seed, SINGLE, COLD, async |old, _| {
            let answers = Answers::default();
            answers.register(&old.cluster, "a-value").await;
            let saved = || old.bucket.objects().keys().any(|it| names::parse_schemas(it).is_some());
            assert!(saved());
            old.until("snapshots have replaced the object", || !saved()).await;
            old.bucket.go_away(Duration::from_secs(10));
            answers.give_up(answers.register(&old.cluster, "a-value").await);
            let new = restore::replace(old, SINGLE, 1, 0).await;
            answers.register(&new.cluster, "b-value").await;
            answers.check_all(&new.cluster).await;
        });
    });
}
