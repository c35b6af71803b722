//! Sends each request to the broker that is responsible for it.

use super::{GROUP, Queue};
use crate::broker::SimNode;
use crate::client::{Call, Client, FIND_COORDINATOR, METADATA_WITH_IDS};
use ringlog_base::SortedMap;
use ringlog_wire::generated::metadata_request::MetadataRequestTopic;
use ringlog_wire::generated::metadata_response::MetadataResponseTopic;
use ringlog_wire::generated::{
    FindCoordinatorRequest, FindCoordinatorResponse, MetadataRequest, MetadataResponse,
};
use ringlog_wire::{Decode, Encode};
use std::rc::Rc;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Target {
    Any,
    Leader(&'static str, i32),
    GroupCoordinator,
    TxnCoordinator(&'static str),
}

/// The connections of one client.
pub(super) struct Caller {
    pub(super) queue: Rc<Queue>,
    clients: SortedMap<Target, Client>,
}

impl Caller {
    pub(super) fn new(queue: &Rc<Queue>) -> Self {
        Caller { queue: queue.clone(), clients: SortedMap::new() }
    }

    /// Returns `None` if the broker isn't found or doesn't respond. The caller should then `back_off`.
    pub(super) async fn call<T: Decode>(
        &mut self,
        to: Target,
        call: Call,
        request: &impl Encode,
    ) -> Option<T> {
        self.client(to).await?.call(call, request).await
    }

    /// Closes all connections, so that leaders and coordinators are looked up again, and pauses.
    pub(super) async fn back_off(&mut self) {
        self.clients.clear();
        self.queue.pause(2).await;
    }

    pub(super) async fn describe(&mut self, topic: &str) -> Option<MetadataResponseTopic> {
        let topics = Some(vec![MetadataRequestTopic { name: Some(topic.into()), ..Default::default() }]);
        let request = MetadataRequest { topics, allow_auto_topic_creation: false, ..Default::default() };
        let answer: MetadataResponse = self.any()?.call(METADATA_WITH_IDS, &request).await?;
        answer.topics.into_iter().find(|topic| topic.error_code == 0)
    }

    /// Opens a new connection to a broker.
    pub(super) fn connect(&self, id: i32) -> Option<(Rc<SimNode>, Client)> {
        let Queue { exec, brokers, .. } = &*self.queue;
        let node = brokers.iter().find(|node| node.id() == id)?;
        let create = if brokers.len() == 1 { Client::new } else { Client::for_cluster };
        Some((node.clone(), create(exec, node.connect()?)))
    }

    fn any(&mut self) -> Option<&Client> {
        if !self.clients.contains_key(&Target::Any) {
            let Queue { exec, brokers, .. } = &*self.queue;
            let (_, client) = self.connect(brokers[exec.below(brokers.len() as u64) as usize].id())?;
            self.clients.insert(Target::Any, client);
        }
        self.clients.get(&Target::Any)
    }

    async fn client(&mut self, to: Target) -> Option<&Client> {
        if !self.clients.contains_key(&to) {
            let id = match to {
                Target::Any => return self.any(),
                Target::Leader(topic, index) => {
                    let partitions = self.describe(topic).await?.partitions;
                    partitions.iter().find(|it| it.partition_index == index)?.leader_id
                }
                Target::GroupCoordinator => self.coordinator(0, GROUP).await?,
                Target::TxnCoordinator(id) => self.coordinator(1, id).await?,
            };
            let (_, client) = self.connect(id)?;
            self.clients.insert(to, client);
        }
        self.clients.get(&to)
    }

    async fn coordinator(&mut self, key_type: i8, key: &str) -> Option<i32> {
        let request = FindCoordinatorRequest { key: key.into(), key_type, ..Default::default() };
        let answer: FindCoordinatorResponse = self.any()?.call(FIND_COORDINATOR, &request).await?;
        (answer.error_code == 0).then_some(answer.node_id)
    }
}
