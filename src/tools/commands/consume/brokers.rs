//! Lets the consumer of `ringlog-admin` use the connections of a command.

use crate::offsets::{Isolation, Place};
use crate::session::Session;
use ringlog_admin::Operation;
use ringlog_admin::consumer::{Brokers, ConsumerConf};
use ringlog_admin::partitions::FoundOffsets;
use ringlog_base::SortedMap;
use ringlog_client::{ClientError, api};
use ringlog_io::Runtime as _;
use ringlog_wire::generated::{FetchRequest, FetchResponse};
use std::time::Duration;

/// The settings of a command that reads up to the ends of its partitions.
pub(crate) fn consumer_conf(isolation: Isolation) -> ConsumerConf {
    ConsumerConf {
        isolation,
        follows: false,
        partition_bytes_max: 1 << 20,
        bytes_max: 16 << 20,
        failure_max: Duration::from_secs(30),
        // A download over a narrow link takes long. A broker reports a store that hangs as a failure.
        stall_max: Duration::from_mins(5),
    }
}

impl Brokers for Session {
    type Error = ClientError;

    async fn find_leaders(&mut self, places: &[Place]) -> Result<SortedMap<i32, Vec<Place>>, ClientError> {
        self.leaders(places).await
    }

    async fn fetch(&mut self, requests: Vec<(i32, FetchRequest)>) -> Vec<Result<FetchResponse, ClientError>> {
        let (mut sent, mut responses) = (Vec::new(), Vec::new());
        for (id, request) in requests {
            sent.push(
                async { self.broker(id).await?.send_request(api::FETCH, &request).await.map(|()| id) }.await,
            );
        }
        for id in sent {
            responses.push(async { self.broker(id?).await?.receive_response(api::FETCH).await }.await);
        }
        if responses.iter().any(Result::is_err) {
            // A late response would be taken for the response to the next request.
            self.disconnect();
        }
        responses
    }

    async fn look_up(&mut self, operation: Operation<FoundOffsets>) -> Result<FoundOffsets, ClientError> {
        self.run(operation).await
    }

    fn may_repeat(&self, error: &ClientError) -> bool {
        // A leader may have left the cluster since the consumer has found it.
        error.is_passing() || matches!(error, ClientError::Missing { what: "broker", .. })
    }

    async fn wait(&mut self, time: Duration) -> Result<(), ClientError> {
        self.world.sleep(time).await;
        let interrupted =
            || ClientError::Missing { what: "records", why: "the command was interrupted".to_owned() };
        self.may_retry(Duration::MAX).then_some(()).ok_or_else(interrupted)
    }

    fn now(&self) -> Duration {
        self.world.mono()
    }
}
