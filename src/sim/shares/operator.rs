//! An operator who removes records of the share group during the faults: held, waiting and finished ones.

use super::caller::{Caller, Target};
use super::{GROUP, Stage, TOPIC};
use crate::client::DELETE_SHARE_OFFSETS;
use ringlog_wire::generated::delete_share_group_offsets_request::ChosenRecords;
use ringlog_wire::generated::{DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsResponse};

/// The code of the action.
const REMOVE: i8 = 1;

pub(super) async fn remove_records(mut caller: Caller) {
    let queue = caller.queue.clone();
    while queue.stage.get() == Stage::Faults {
        queue.pause(8).await;
        let partition_index = queue.random_partition();
        let draw = || queue.history.borrow().random_offset(&queue.exec, partition_index);
        let end_offset = draw().max(draw());
        let start_offset = (end_offset - 1 - queue.exec.below(3).cast_signed()).max(0);
        let note = |is_confirmed| {
            let offsets = start_offset..end_offset;
            queue.history.borrow_mut().note_removal(partition_index, offsets, is_confirmed, queue.exec.now());
        };
        let chosen = ChosenRecords {
            action: REMOVE,
            topic_name: TOPIC.into(),
            partition_index,
            start_offset,
            end_offset,
        };
        let request = DeleteShareGroupOffsetsRequest { group_id: GROUP.into(), topics: Vec::new(), chosen };
        note(false);
        let answer: Option<DeleteShareGroupOffsetsResponse> =
            caller.call(Target::GroupCoordinator, DELETE_SHARE_OFFSETS, &request).await;
        match answer.filter(|it| it.error_code == 0) {
            Some(answer) => {
                note(true);
                queue.history.borrow_mut().removed += answer.changed_records.unsigned_abs();
            }
            None => caller.back_off().await,
        }
    }
}
