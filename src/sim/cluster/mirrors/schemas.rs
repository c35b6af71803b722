//! Schemas that a mirror brings along.

use super::failovers::obstacles;
use super::histories::{LAYOUT, run};
use super::moves::{promotion, take_over};
use super::reversals::{preview, swapped};
use super::{EVENTS, MIRROR, Pair, forced_failover, run_pair};
use crate::broker::ProcessEnd;
use crate::cluster::caller::Caller;
use crate::cluster::schemas::{Answers, insist, request};
use crate::cluster::{Cluster, faults};
use crate::exec::Exec;
use futures_lite::future::zip;
use ringlog_admin::mirrors::Action;
use ringlog_rest::Method;
use ringlog_seeds::Seeds;
use ringlog_wire::generated::AlterMirrorRequest;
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
                [&pair.source, &pair.copy].into_iter().for_each(faults::stop);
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

#[test]
fn an_id_with_another_meaning_holds_up_a_failover_until_it_is_accepted() {
    run_pair(&Exec::new(1), [LAYOUT; 2], async |pair| {
        pair.create_topic(EVENTS, 1, &[]).await;
        let register = async |cluster, schema: &str| {
            insist(
                cluster,
                Method::Post,
                &format!("/subjects/{SUBJECT}/versions"),
                &json!({ "schema": schema }),
            )
            .await
            .1
        };
        assert_eq!(register(&pair.copy, r#""int""#).await["id"], 1);
        pair.create_mirror().await;
        assert_eq!(register(&pair.source, r#""string""#).await["id"], 1);
        let subject = format!("subject {SUBJECT}");
        pair.until("the conflict is found", |it| it.findings.iter().any(|it| it.subject == subject.as_str()))
            .await;
        pair.source.nodes.iter().for_each(|node| node.end_now(ProcessEnd::PowerCut));
        let failover = Action::Failover.request(MIRROR);
        assert_eq!(obstacles(&pair, failover.clone()).await, [subject.as_str()]);
        take_over(
            &pair,
            AlterMirrorRequest { accepted: vec![subject.clone().into()], ..failover },
            "failed-over",
        )
        .await;
        assert_eq!(get(&pair.copy, "/schemas/ids/1").await["schema"], r#""int""#);
        pair.source.nodes.iter().for_each(|node| node.launch());
        let shown = preview(&swapped(&pair)).await;
        assert!(shown.findings.iter().any(|it| it.subject == subject.as_str()), "{:?}", shown.findings);
    });
}
