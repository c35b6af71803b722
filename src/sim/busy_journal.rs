//! Tests that a busy journal is emptied in time.

use super::admin::create_with;
use super::client::PRODUCE;
use super::exec::Exec;
use super::producer::request;
use super::workload::{SimRun, topic_name};
use crate::base::limits::BLOCK_BYTES;
use crate::conf::{ConfigLayers, ValueSource};
use crate::wire::batch::{BatchBuilder, Codec};
use crate::wire::generated::ProduceResponse;
use std::rc::Rc;
use std::time::Duration;

/// The journal has room for this many entries with a small batch each.
const ENTRIES: usize = 64;

/// Long enough for a few slow writes, and much shorter than the interval of the periodic check.
const PATIENCE: Duration = Duration::from_millis(40);

async fn fill_journal(run: Rc<SimRun>) {
    run.node.start().await;
    create_with(&run, &topic_name(0), 1, &[]).await;
    run.exec.sleep(Duration::from_millis(100)).await;
    let client = run.client().await;
    let batch = BatchBuilder::new(Codec::None, 1).record(1_767_225_600_000, None, Some(b"value")).build();
    for expected in [false, true] {
        for _ in 0..ENTRIES / 3 {
            let response: Option<ProduceResponse> = client.call(PRODUCE, &request((0, 0), &batch, -1)).await;
            assert_eq!(response.unwrap().responses[0].partition_responses[0].error_code, 0);
        }
        run.exec.sleep(PATIENCE).await;
        assert_eq!(run.node.has_segments(), expected);
    }
}

#[test]
fn writing_behind_begins_as_soon_as_half_of_the_journal_is_used() {
    for seed in 0..10 {
        println!("seed {seed}");
        let (exec, mut layers) = (Exec::new(seed), ConfigLayers::default());
        let journal_bytes = (ENTRIES * BLOCK_BYTES).to_string();
        layers.set("journal.bytes", &journal_bytes, ValueSource::Flag("the run".to_owned()));
        let run = SimRun::new(&exec, layers);
        run.run_to_end(fill_journal(run.clone()));
    }
}
