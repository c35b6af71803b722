//! The topics that the broker maintains itself.

/// Whether the broker maintains the topic itself. Clients can't write to it, and no pattern subscribes to it.
#[must_use]
pub fn is_internal_topic(name: &str) -> bool {
    matches!(name, "__consumer_offsets" | "__transaction_state" | "__share_group_state")
}
