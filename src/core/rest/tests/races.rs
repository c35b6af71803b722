//! Brokers that lag, and clients that write at once.

use super::*;
use crate::exchange::PROPOSALS_MAX;

const REGISTER: &str = "POST /subjects/s/versions";

#[test]
fn a_broker_catches_up_before_it_says_not_found() {
    for line in ["GET /schemas/ids/1", "GET /subjects/s/versions/1", "POST /subjects/s", "DELETE /subjects/s"]
    {
        let mut cluster = Cluster::default();
        cluster.elsewhere(REGISTER, record("R", &[]));
        cluster.is_cut_off = true;
        cluster.fails(line, record("R", &[]), 50301);
        cluster.is_cut_off = false;
        cluster.ok(line, record("R", &[]));
        cluster.fails("GET /schemas/ids/2", NONE, 40403);
        assert_eq!(cluster.effects, "c");
    }
}

#[test]
fn a_lagging_broker_gives_no_schema_of_another_context() {
    for target in ["/schemas/ids/1", "/schemas/ids/1?subject=s", "/subjects/s/versions/1"] {
        let mut cluster = Cluster::default();
        cluster.register(":.eu:s", record("Eu", &[]));
        cluster.elsewhere(REGISTER, record("R", &[]));
        assert_eq!(cluster.get(target)["subject"], "s");
    }
}

#[test]
fn a_lagging_broker_neither_accepts_nor_refuses_wrongly() {
    let mut cluster = Cluster::default();
    cluster.register("s", record("R", &[]));
    cluster.elsewhere("DELETE /subjects/s", NONE);
    assert_eq!(cluster.register("s", record("R", &[])), [1, 2]);
    cluster.elsewhere("PUT /config", json!({"compatibility": "NONE"}));
    assert_eq!(cluster.register("s", record("R", &["a:int"])), [2, 3]);
    cluster.elsewhere("DELETE /config", NONE);
    let check = cluster.ok("POST /compatibility/subjects/s/versions", record("R", &["b:int"]));
    assert_eq!(check["is_compatible"], false);
    cluster.elsewhere("PUT /mode", json!({"mode": "READONLY"}));
    cluster.fails(REGISTER, record("R", &["c"]), 42205);
}

#[test]
fn a_producer_with_a_known_schema_starts_without_a_controller() {
    let mut cluster = Cluster::default();
    cluster.register("s", record("R", &[]));
    cluster.is_cut_off = true;
    assert_eq!(cluster.register("s", record("R", &[])), [1, 1]);
    cluster.fails(REGISTER, record("R", &["a"]), 50301);
}

#[test]
fn a_stale_proposal_is_decided_again_without_repeating_a_question() {
    let mut cluster = Cluster::default();
    cluster.ok("PUT /config", json!({"compatibility": "FULL_TRANSITIVE"}));
    cluster.register("s", record("R", &[]));
    cluster.elsewhere(REGISTER, record("R", &["a"]));
    assert_eq!(cluster.register("s", record("R", &["b"])), [3, 3]);
    assert_eq!(cluster.effects, "??p?p");
    cluster.elsewhere(REGISTER, record("R", &["c"]));
    assert_eq!(cluster.register("s", record("R", &["c"])), [4, 4]);
    assert_eq!(cluster.audit, None);
}

#[test]
fn a_reference_that_has_changed_its_meaning_is_parsed_again() {
    let mut cluster = Cluster::default();
    cluster.register("part", record("P", &[]));
    cluster.elsewhere("DELETE /subjects/part", NONE);
    cluster.elsewhere("DELETE /subjects/part?permanent=true", NONE);
    cluster.elsewhere("POST /subjects/part/versions", record("Other", &[]));
    cluster.fails(REGISTER, referring("W", "P", "part"), 42201);
    assert_eq!(cluster.effects, "?p?");
}

#[test]
fn a_write_that_always_loses_gives_up() {
    let mut cluster = Cluster::default();
    let mut round = 0;
    let response = cluster.respond(REGISTER, record("R", &[]).to_string().into_bytes(), &mut |cluster| {
        round += 1;
        cluster.elsewhere("PUT /config/s", json!({"compatibilityGroup": round.to_string()}));
    });
    assert_eq!((response.status, round), (503, PROPOSALS_MAX));
}

#[test]
fn a_change_without_a_decision_is_audited() {
    let mut cluster = Cluster { is_cut_off: true, ..Cluster::default() };
    assert_has(&cluster.fails(REGISTER, record("R", &[]), 50301), &["unknown"]);
    assert_eq!(cluster.audit.unwrap().0, "schema.register");
}
