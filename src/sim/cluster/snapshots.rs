//! Voters start from a metadata log that begins with a snapshot.

use super::{ClusterLayout, FaultPlan, health, run_scenario};
use crate::broker::{ProcessEnd, SimNode};
use ringlog_cluster::{Command, CommandOutcome, CredentialChange};
use ringlog_security::sasl::{ITERATIONS_MIN, ScramCredential, ScramMechanism};
use ringlog_seeds::Seeds;
use std::time::Duration;

const LAYOUT: ClusterLayout =
    ClusterLayout { brokers: 3, coordinators: 0, factor: 3, min_isr: 2, fault_plan: FaultPlan::Usual };

#[test]
fn voters_start_again_after_a_new_password_has_rewritten_their_logs() {
    Seeds::new(2, 8).run(|seed| {
        run_scenario(seed, LAYOUT, async |cluster| {
            cluster.nodes.iter().for_each(SimNode::launch);
            cluster.create_topic(0, 3).await;
            health::wait_until_healthy(&cluster).await;
            let mechanism = ScramMechanism::Sha256;
            let credential = |key| {
                ScramCredential::from_salted_password(mechanism, &[key; 32], "salt".into(), ITERATIONS_MIN)
            };
            // The second change causes the snapshot, and the third is an entry behind it.
            for (name, key) in [("a", 1), ("a", 2), ("b", 3)] {
                let command =
                    Command::AlterUser { name: name.into(), change: CredentialChange::Set(credential(key)) };
                let shard = cluster.nodes[0].first_shard().expect("a healthy broker serves");
                assert_eq!(shard.command(command).await, CommandOutcome::Done);
                cluster.exec.sleep(Duration::from_secs(3)).await;
            }
            for node in &cluster.nodes {
                node.end(if seed % 2 == 0 { ProcessEnd::Stop } else { ProcessEnd::Kill }).await;
            }
            cluster.nodes.iter().for_each(SimNode::launch);
            health::wait_until_healthy(&cluster).await;
            for shard in cluster.nodes.iter().map(|node| node.first_shard().expect("it serves")) {
                assert_eq!(
                    ["a", "b"].map(|name| shard.credential(name, mechanism)),
                    [2, 3].map(|key| Some(credential(key)))
                );
            }
        });
    });
}
