//! Sends the batches of an outbox to the leaders of a topic's partitions, without waiting for each response.

use super::Acks;
use crate::session::Session;
use ringlog_admin::retry::is_retriable;
use ringlog_admin::routing::Transport as _;
use ringlog_admin::transactions::start_producer;
use ringlog_base::SortedSet;
use ringlog_client::{ClientError, Outbox, Written, api};
use ringlog_io::Runtime as _;
use ringlog_wire::batch::BatchBuilder;
use ringlog_wire::generated::metadata_response::MetadataResponseTopic;
use ringlog_wire::generated::{MetadataRequest, MetadataResponse, ProduceResponse};
use std::time::Duration;

/// How long the leader waits for its followers, in ms.
const TIMEOUT_MS: i32 = 30_000;

/// Whether batches may be sent again after this error.
fn may_retry(error: &ClientError, acks: Acks) -> bool {
    match error {
        ClientError::Refused { code, .. } => is_retriable(*code),
        // The leader may have written the batch. A retry is safe only with acks=all, where sequence numbers prevent
        // duplicates. With acks=0, a broker closes the connection to signal that it no longer leads the partition.
        ClientError::Lost { api, .. } => *api != api::PRODUCE.name || acks != Acks::Leader,
        ClientError::Unreachable { .. } => true,
        _ => false,
    }
}

pub(super) struct TopicWriter {
    topic: String,
    acks: Acks,
    outbox: Outbox,
    /// What has gone wrong since the last retry.
    errors: Vec<ClientError>,
    /// The brokers whose connections have failed since the last retry.
    silent: SortedSet<i32>,
    /// With `acks=0`, the brokers that were sent requests since the last retry.
    unconfirmed: SortedSet<i32>,
    /// Until this time, a broker reads no further request, because the user is over a quota (KIP-219).
    throttled_until: Duration,
}

impl TopicWriter {
    pub(super) async fn new(
        session: &mut Session,
        topic: &MetadataResponseTopic,
        acks: Acks,
    ) -> Result<TopicWriter, ClientError> {
        let (number, producer) = match acks {
            Acks::All => (-1, Some(session.run(start_producer(None, TIMEOUT_MS)).await?)),
            Acks::Leader => (1, None),
            Acks::None => (0, None),
        };
        Ok(TopicWriter {
            topic: topic.name.as_deref().unwrap_or_default().to_owned(),
            acks,
            outbox: Outbox::new(topic, number, TIMEOUT_MS, producer),
            errors: Vec::new(),
            silent: SortedSet::new(),
            unconfirmed: SortedSet::new(),
            throttled_until: Duration::ZERO,
        })
    }

    pub(super) fn written(&self) -> Vec<Written> {
        self.outbox.written()
    }

    /// Whether all batches are confirmed.
    pub(super) fn is_idle(&self) -> bool {
        self.outbox.waiting().is_none() && self.outbox.awaited().is_none()
    }

    /// Sends batches. Returns when the last one is on its way.
    pub(super) async fn write(
        &mut self,
        session: &mut Session,
        batches: Vec<(usize, BatchBuilder)>,
    ) -> Result<(), ClientError> {
        self.outbox.add(batches);
        while self.outbox.waiting().is_some() {
            self.step(session).await?;
        }
        Ok(())
    }

    /// Sends a request if one may be sent, and otherwise waits for a response.
    pub(super) async fn step(&mut self, session: &mut Session) -> Result<(), ClientError> {
        if let Some(rest) = self.throttled_until.checked_sub(session.world.mono()) {
            session.world.sleep(rest).await;
        }
        let until = session.retry_until();
        if let Some((leader, request)) = self.outbox.next_request() {
            let sent =
                async { session.broker(leader).await?.send_request(api::PRODUCE, &request).await }.await;
            if let Err(error) = sent {
                self.silent.insert(leader);
                self.errors.push(error);
            } else if self.acks == Acks::None {
                self.unconfirmed.insert(leader);
                self.outbox.assume_written();
            }
        } else if let Some(leader) = self.outbox.awaited() {
            self.receive(session, leader).await;
        } else if let Some(partition) = self.outbox.waiting() {
            let found = self.find_leader(session, partition).await;
            self.errors.extend(found.err());
        }
        if self.errors.is_empty() && !self.outbox.has_failed() {
            Ok(())
        } else {
            self.recover(session, until).await
        }
    }

    async fn receive(&mut self, session: &mut Session, leader: i32) {
        if self.silent.contains(&leader) {
            return self.outbox.take_silence();
        }
        let received = async {
            let broker = session.broker(leader).await?;
            let response: ProduceResponse = broker.receive_response(api::PRODUCE).await?;
            for refusal in self.outbox.take_response(&response) {
                let (subject, message) =
                    (format!("{}-{}", self.topic, refusal.index), refusal.error_message.as_deref());
                self.errors.push(broker.refused(api::PRODUCE, &subject, refusal.error_code, message));
            }
            Ok(Duration::from_millis(response.throttle_time_ms.try_into().unwrap_or(0)))
        };
        match received.await {
            Ok(throttle) => self.throttled_until = self.throttled_until.max(session.world.mono() + throttle),
            Err(error) => {
                self.silent.insert(leader);
                self.errors.push(error);
                self.outbox.take_silence();
            }
        }
    }

    /// Learns all leaders. Only the partition that is next must have one.
    async fn find_leader(&mut self, session: &mut Session, partition: usize) -> Result<(), ClientError> {
        let topic = session.topic(&self.topic).await?;
        self.outbox.learn_leaders(&topic);
        let index = i32::try_from(partition).unwrap_or(i32::MAX);
        if !topic.partitions.iter().any(|it| it.partition_index == index && it.leader_id >= 0) {
            // This lookup fails with the reason, unless the partition has just got a leader.
            session.leaders(&[(self.topic.clone(), index)]).await?;
        }
        Ok(())
    }

    /// Waits for the requests in flight, and prepares another attempt if the errors and the time allow one.
    async fn recover(&mut self, session: &mut Session, until: Duration) -> Result<(), ClientError> {
        while let Some(leader) = self.outbox.awaited() {
            self.receive(session, leader).await;
        }
        let (mut errors, until) = (std::mem::take(&mut self.errors).into_iter(), self.outbox.retry(until));
        if let Some(error) = errors.find(|error| !may_retry(error, self.acks) || !session.is_before(until)) {
            return Err(error);
        }
        session.disconnect();
        self.silent.clear();
        self.unconfirmed.clear();
        session.pause().await;
        Ok(())
    }

    /// Waits until all batches are confirmed. With `acks=0`, waits until the brokers have read all requests: they answer a
    /// connection's requests in order.
    pub(super) async fn finish(&mut self, session: &mut Session) -> Result<(), ClientError> {
        while !self.is_idle() {
            self.step(session).await?;
        }
        let request = MetadataRequest { topics: Some(Vec::new()), ..MetadataRequest::default() };
        for leader in &self.unconfirmed {
            session.broker(*leader).await?.call::<MetadataResponse>(api::METADATA, &request).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_io::NetError;

    #[test]
    fn only_batches_that_may_have_been_written_are_not_repeated() {
        let lost = |api| ClientError::Lost { broker: String::new(), api, why: NetError::Closed };
        assert!(!may_retry(&lost(api::PRODUCE.name), Acks::Leader));
        assert!(may_retry(&lost(api::PRODUCE.name), Acks::All));
        assert!(may_retry(&lost(api::METADATA.name), Acks::Leader), "nothing was sent to the leader");
    }
}
