//! Which error codes are worth another attempt, and the pause before the attempt.

use ringlog_base::ErrorCode;
use std::time::Duration;

/// The pause between two attempts: the default of `retry.backoff.ms` in Apache Kafka's clients.
pub const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Whether the error code means that a coordinator is still loading its log.
#[must_use]
pub fn is_coordinator_loading(code: i16) -> bool {
    code == ErrorCode::CoordinatorLoadInProgress.code()
}

/// Whether the error code means that a coordinator is loading or moving.
#[must_use]
pub fn is_coordinator_moving(code: i16) -> bool {
    matches!(
        ErrorCode::from_code(code),
        Some(
            ErrorCode::CoordinatorNotAvailable
                | ErrorCode::CoordinatorLoadInProgress
                | ErrorCode::NotCoordinator
        )
    )
}

/// Like `is_coordinator_moving`, or the coordinator is still ending the previous transaction.
#[must_use]
pub fn is_coordinator_unready(code: i16) -> bool {
    is_coordinator_moving(code) || code == ErrorCode::ConcurrentTransactions.code()
}

/// Whether the error code means that a partition's leader is moving, or can't read the records at the moment.
#[must_use]
pub fn is_leader_moving(code: i16) -> bool {
    matches!(
        ErrorCode::from_code(code),
        Some(
            ErrorCode::LeaderNotAvailable
                | ErrorCode::NotLeaderOrFollower
                | ErrorCode::ReplicaNotAvailable
                | ErrorCode::FencedLeaderEpoch
                | ErrorCode::UnknownLeaderEpoch
                | ErrorCode::OffsetNotAvailable
                | ErrorCode::KafkaStorageError
        )
    )
}

/// Whether a batch that failed with this error code may be sent again.
#[must_use]
pub fn is_retriable(code: i16) -> bool {
    matches!(
        ErrorCode::from_code(code),
        Some(
            ErrorCode::UnknownTopicOrPartition
                | ErrorCode::LeaderNotAvailable
                | ErrorCode::NotLeaderOrFollower
                | ErrorCode::RequestTimedOut
                | ErrorCode::BrokerNotAvailable
                | ErrorCode::ReplicaNotAvailable
                | ErrorCode::NetworkException
                | ErrorCode::NotEnoughReplicas
                | ErrorCode::NotEnoughReplicasAfterAppend
                | ErrorCode::KafkaStorageError
                | ErrorCode::OutOfOrderSequenceNumber
                | ErrorCode::CorruptMessage
                | ErrorCode::FencedLeaderEpoch
                | ErrorCode::UnknownLeaderEpoch
                | ErrorCode::ThrottlingQuotaExceeded
        )
    )
}
