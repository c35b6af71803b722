//! Moves the replicas of a node between its disks, as an operator does with AlterReplicaLogDirs.

use super::broker::{ProcessEnd, SimNode};
use super::client::{Call, Client};
use super::exec::Exec;
use super::mounts::mount_point;
use ringlog_admin::Place;
use ringlog_wire::generated::alter_replica_log_dirs_request::{AlterReplicaLogDir, AlterReplicaLogDirTopic};
use ringlog_wire::generated::{
    AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse, DescribeLogDirsRequest, DescribeLogDirsResponse,
};
use std::rc::Rc;
use std::time::Duration;

const ALTER_REPLICA_LOG_DIRS: Call = Call(34, 2);
const DESCRIBE_LOG_DIRS: Call = Call(35, 4);

/// A log in the response to DescribeLogDirs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Located {
    pub(super) place: Place,
    pub(super) dir: String,
    pub(super) is_future: bool,
}

/// `None` if the process doesn't answer.
pub(super) async fn locate(exec: &Exec, node: &SimNode) -> Option<Vec<Located>> {
    let client = Client::new(exec, node.connect()?);
    let response: DescribeLogDirsResponse =
        client.call(DESCRIBE_LOG_DIRS, &DescribeLogDirsRequest { topics: None }).await?;
    let mut all = Vec::new();
    for dir in response.results {
        for topic in dir.topics {
            all.extend(topic.partitions.iter().map(|it| Located {
                place: (topic.name.to_string(), it.partition_index),
                dir: dir.log_dir.to_string(),
                is_future: it.is_future_key,
            }));
        }
    }
    Some(all)
}

/// Returns the error code, or `None` if the process doesn't answer.
pub(super) async fn begin_move(exec: &Exec, node: &SimNode, place: &Place, dir: &str) -> Option<i16> {
    let topics = vec![AlterReplicaLogDirTopic { name: place.0.as_str().into(), partitions: vec![place.1] }];
    let request = AlterReplicaLogDirsRequest { dirs: vec![AlterReplicaLogDir { path: dir.into(), topics }] };
    let response: AlterReplicaLogDirsResponse =
        Client::new(exec, node.connect()?).call(ALTER_REPLICA_LOG_DIRS, &request).await?;
    Some(response.results[0].partitions[0].error_code)
}

/// Begins, redirects and cancels moves of random replicas while `goes_on` holds. Returns the number of moves that were seen
/// to have ended.
pub(super) async fn move_at_random(
    exec: &Exec,
    node: &Rc<SimNode>,
    pause_max_us: u64,
    goes_on: impl Fn() -> bool,
) -> u64 {
    let (mut moved, mut before) = (0, Vec::new());
    let draw = |count: usize| usize::try_from(exec.below(count as u64)).expect("an index");
    while goes_on() {
        exec.sleep(exec.micros(0, pause_max_us)).await;
        let Some(mut logs) = locate(exec, node).await.filter(|logs| !logs.is_empty()) else { continue };
        logs.retain(|it| !it.is_future);
        moved += logs
            .iter()
            .filter(|now| before.iter().any(|it: &Located| it.place == now.place && it.dir != now.dir))
            .count() as u64;
        let dir = mount_point(draw(node.volumes.borrow().len()));
        begin_move(exec, node, &logs[draw(logs.len())].place, &dir).await;
        before = logs;
    }
    moved
}

/// Waits until no replica moves, and the originals are gone. Returns the logs.
pub(super) async fn wait_for_moves(exec: &Exec, node: &SimNode) -> Vec<Located> {
    let until = exec.now() + Duration::from_secs(60);
    loop {
        let logs = locate(exec, node).await;
        if let Some(logs) = logs.clone().filter(|logs| !logs.iter().any(|it| it.is_future))
            && !node.disks().iter().any(|disk| disk.has_entry_in("moves"))
        {
            return logs;
        }
        assert!(exec.now() < until, "the moves of node {} don't end: {logs:?}", node.id());
        exec.sleep(Duration::from_millis(20)).await;
    }
}

mod tests {
    use super::*;
    use crate::admin;
    use crate::disk::DiskFault;
    use crate::history::PartitionHistory;
    use crate::producer::Producer;
    use crate::workload::{SimRun, draw_settings, run_on_disks, topic_name};
    use ringlog_conf::ConfigLayers;
    use ringlog_seeds::Seeds;

    #[test]
    fn records_groups_and_transactions_survive_moves() {
        let runs = Seeds::new(4, 300).run(|seed| run_on_disks(seed, ConfigLayers::default(), 2 + seed % 2));
        runs.assert_mean_above(1.0, "moves", |run| run.moves);
        runs.assert_mean_above(30.0, "acknowledged records", |run| run.acknowledged);
    }

    /// More than the operations of a move on either disk.
    const OPERATIONS: u64 = 60;

    /// Lets one disk stop after `operation` operations of a move under load, and ends the process.
    async fn cut_move(run: Rc<SimRun>, is_on_source: bool, operation: u64, how: ProcessEnd) {
        let (exec, node, place) = (&run.exec, &run.node, (topic_name(0), 0));
        node.start().await;
        admin::create_with(&run, &place.0, 1, &[("segment.ms", "15".to_owned())]).await;
        run.histories.borrow_mut().insert((0, 0), PartitionHistory::default());
        run.spawn(Producer::new(run.clone(), 0, &[(0, 0)]).run());
        exec.sleep(Duration::from_millis(40)).await;
        let from = usize::from(wait_for_moves(exec, node).await[0].dir == mount_point(1));
        let (disks, target) = (node.disks(), mount_point(1 - from));
        assert_eq!(begin_move(exec, node, &place, &target).await, Some(0));
        let disk = &disks[if is_on_source { from } else { 1 - from }];
        disk.inject_fault(operation, DiskFault::Hangs);
        exec.sleep(Duration::from_millis(150)).await;
        node.end_now(how);
        node.start().await;
        // The start goes on with the move, and may be cut as well.
        if exec.chance(50) {
            exec.sleep(exec.micros(0, 5_000)).await;
            node.end(ProcessEnd::PowerCut).await;
            node.start().await;
        }
        wait_for_moves(exec, node).await;
        assert_eq!(node.logs().len(), 1);
        assert_eq!(begin_move(exec, node, &place, &target).await, Some(0));
        assert_eq!(wait_for_moves(exec, node).await[0].dir, target);
        run.finish().await;
        run.check_partition((0, 0)).await;
    }

    #[test]
    fn a_move_loses_nothing_to_reads_that_fail_for_a_while() {
        Seeds::new(4, 100).run(|seed| {
            let (exec, mut layers) = (Exec::new(seed), ConfigLayers::default());
            draw_settings(&exec, &mut layers);
            let run = SimRun::new(&exec, layers);
            run.node.add_disks(1);
            run.clone().run_to_end(async move {
                let (exec, node, place) = (&run.exec, &run.node, (topic_name(0), 0));
                node.start().await;
                admin::create_with(&run, &place.0, 1, &[("segment.ms", "15".to_owned())]).await;
                run.histories.borrow_mut().insert((0, 0), PartitionHistory::default());
                run.spawn(Producer::new(run.clone(), 0, &[(0, 0)]).run());
                exec.sleep(Duration::from_millis(60)).await;
                run.finish().await;
                node.end(ProcessEnd::Stop).await;
                node.start().await;
                let from = usize::from(wait_for_moves(exec, node).await[0].dir == mount_point(1));
                node.disks()[from].fail_reads("", exec.micros(0, 10_000_000));
                assert_eq!(begin_move(exec, node, &place, &mount_point(1 - from)).await, Some(0));
                assert_eq!(wait_for_moves(exec, node).await[0].dir, mount_point(1 - from));
                run.check_partition((0, 0)).await;
            });
        });
    }

    #[test]
    fn a_move_survives_a_crash_at_every_step() {
        // Consecutive seeds are several operations apart, so that a few seeds span the whole move.
        Seeds::new(12, 3 * 4 * OPERATIONS).run(|seed| {
            let (exec, crash) = (Exec::new(seed / (4 * OPERATIONS)), seed * 13 % (4 * OPERATIONS));
            let how = if crash % 2 == 0 { ProcessEnd::PowerCut } else { ProcessEnd::Kill };
            let mut layers = ConfigLayers::default();
            draw_settings(&exec, &mut layers);
            let run = SimRun::new(&exec, layers);
            run.node.add_disks(1);
            run.run_to_end(cut_move(run.clone(), crash % 4 < 2, crash / 4, how));
        });
    }
}
