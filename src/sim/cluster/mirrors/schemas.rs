//! Schemas that a mirror brings along.

use super::histories::run;
use super::moves::{promotion, take_over};
use super::{Pair, forced_failover};
use crate::broker::ProcessEnd;
use crate::cluster::caller::Caller;
use crate::cluster::schemas::{Answers, insist, request};
use crate::cluster::{Cluster, faults};
use futures_lite::future::zip;
use ringlog_rest::Method;
use ringlog_seeds::Seeds;
use serde_json::{Value, json};
use std::rc::Rc;
use std::time::Duration;

const SUBJECT: &str = "events-value";

async fn get(cluster: &Rc<Cluster>, target: &str) -> Value {
    insist(cluster, Method::Get, target, &Value::Null).await.1
}

async fn wait_until_equal(pair: &Pair, target: &str) {
    let wanted = Some((200, get(&pair.source, target).await));
    let is_equal = async |_: &mut Caller| {
        (request(&pair.copy, Method::Get, target, &Value::Null).await == wanted).then_some(())
    };
    Caller::new(&pair.copy).until(target, is_equal).await;
}

#[test]
fn a_promotion_has_all_schemas_with_their_ids_and_settings() {
    Seeds::new(2, 40).run(|seed| {
        run(seed, &[], async |pair| {
            let answers = Answers::default();
            insist(
                &pair.source,
                Method::Put,
                &format!("/config/{SUBJECT}"),
                &json!({ "compatibility": "FULL" }),
            )
            .await;
            let faults = async {
                for _ in 0..3 {
                    pair.inject_fault().await;
                }
                [&pair.source, &pair.copy].into_iter().for_each(|it| faults::stop(it));
            };
            zip(
                faults,
                answers.register_until(&pair.source, &[SUBJECT, "a.Record"], || pair.copy.faults_over.get()),
            )
            .await;
            insist(&pair.source, Method::Delete, &format!("/subjects/{SUBJECT}/versions/1"), &Value::Null)
                .await;
            take_over(pair, promotion(5000), "promoted").await;
            for target in ["/schemas".to_owned(), format!("/config/{SUBJECT}")] {
                wait_until_equal(pair, &target).await;
            }
            answers.register(&pair.copy, SUBJECT).await;
            answers.check_all(&pair.copy).await;
        });
    });
}

#[test]
fn a_failover_gives_no_id_again_that_it_has_missed() {
    Seeds::new(1, 10).run(|seed| {
        run(seed, &[], async |pair| {
            let answers = Answers::default();
            answers.register(&pair.source, SUBJECT).await;
            wait_until_equal(pair, "/schemas").await;
            answers.register(&pair.source, SUBJECT).await;
            pair.copy.exec.sleep(Duration::from_secs(1)).await;
            answers.give_up(answers.register(&pair.source, SUBJECT).await);
            pair.source.nodes.iter().for_each(|node| node.end_now(ProcessEnd::PowerCut));
            take_over(pair, forced_failover(), "failed-over").await;
            answers.register(&pair.copy, SUBJECT).await;
            answers.check_all(&pair.copy).await;
        });
    });
}
