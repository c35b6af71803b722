use super::*;
use ringlog_base::LeaderEpoch;
use ringlog_wire::batch::{BatchBuilder, Codec};
use ringlog_wire::generated::fetch_response::FetchableTopicResponse;
use std::task::{Context, Poll, Waker};

const OFFSET: Offset = 5;

/// A broker that takes a second for each fetch.
struct Script<'a> {
    /// A letter for each response: a batch (`b`), a batch that is cut (`c`), no records below the end (`e`) or at the end
    /// (`z`), left out (`l`), throttled (`t`), out of range (`o`), a storage error (`s`), or no permission (`a`).
    fetches: std::str::Chars<'a>,
    /// The results of the lookups. A negative number is an error code.
    lookups: std::slice::Iter<'a, Offset>,
    now: Duration,
}

fn batch() -> Bytes {
    BatchBuilder::new(Codec::None, 0).record(0, None, Some(b"x")).build_at(OFFSET, LeaderEpoch(0))
}

impl Brokers for Script<'_> {
    type Error = Refusal;

    async fn find_leaders(&mut self, places: &[Place]) -> Result<SortedMap<i32, Vec<Place>>, Refusal> {
        Ok([(1, places.to_vec())].into())
    }

    async fn fetch(&mut self, _: Vec<(i32, FetchRequest)>) -> Vec<Result<FetchResponse, Refusal>> {
        self.now += Duration::from_secs(1);
        let letter = self.fetches.next().expect("the consumer has a result by now");
        let mut data = PartitionData { high_watermark: 9, ..Default::default() };
        match letter {
            'b' => data.records = Some(batch().into()),
            'c' => data.records = Some(batch().slice(..65).into()),
            'z' => data.high_watermark = OFFSET,
            'o' => data.error_code = 1,
            's' => data.error_code = 56,
            'a' => data.error_code = 29,
            _ => {}
        }
        let topic = FetchableTopicResponse { partitions: vec![data], ..Default::default() };
        let responses = if matches!(letter, 'l' | 't') { Vec::new() } else { vec![topic] };
        vec![Ok(FetchResponse { responses, throttle_time_ms: (letter == 't').into(), ..Default::default() })]
    }

    async fn look_up(&mut self, _: Operation<FoundOffsets>) -> Result<FoundOffsets, Refusal> {
        let found = match *self.lookups.next().expect("no further lookup is needed") {
            code @ ..0 => Err(refusal(1, &Place::default(), (-code).try_into().unwrap())),
            offset => Ok(Some(offset)),
        };
        Ok(vec![(Place::default(), found)])
    }

    fn may_repeat(&self, _: &Refusal) -> bool {
        false
    }

    async fn wait(&mut self, time: Duration) -> Result<(), Refusal> {
        self.now += time;
        Ok(())
    }

    fn now(&self) -> Duration {
        self.now
    }
}

fn read(follows: bool, fetches: &str, lookups: &[Offset]) -> Result<Found, i16> {
    let mut script = Script { fetches: fetches.chars(), lookups: lookups.iter(), now: Duration::ZERO };
    let mut consumer = Consumer::new(ConsumerConf {
        isolation: Isolation::ReadUncommitted,
        follows,
        partition_bytes_max: 1,
        bytes_max: 1,
        failure_max: Duration::from_secs(3),
        stall_max: Duration::from_secs(4),
    });
    let place = Place::default();
    let polled = std::pin::pin!(consumer.read(&mut script, &place, OFFSET))
        .poll(&mut Context::from_waker(Waker::noop()));
    let Poll::Ready(found) = polled else { panic!("the script never waits") };
    assert_eq!((script.fetches.as_str(), script.lookups.len()), ("", 0), "{fetches} ends early: {found:?}");
    found.map_err(|refusal| refusal.code)
}

#[test]
fn no_response_without_a_batch_ends_a_read() {
    let found = Ok(Found::Batches(batch(), Vec::new()));
    for fetches in ["elcb", "sssb", "lllltttttttllllb"] {
        assert_eq!(read(false, fetches, &[]), found);
    }
    assert_eq!(read(true, "zzzzzzzzb", &[]), found, "an idle partition isn't stalled");
    assert_eq!(read(false, "zzb", &[-78, 9]), found, "a new leader's end was too low");
    assert_eq!(read(false, "oob", &[-6, 0, 9]), found, "a follower was behind");
}

#[test]
fn offsets_are_absent_if_the_leader_confirms_it() {
    assert_eq!(read(false, "o", &[7]), Ok(Found::Deleted(7)));
    assert_eq!(read(true, "o", &[0, 3]), Ok(Found::End(3)));
    assert_eq!(read(false, "z", &[OFFSET]), Ok(Found::End(OFFSET)));
}

#[test]
fn a_long_stall_is_an_error() {
    assert_eq!(["eeeee", "lllll", "slls", "a"].map(|it| read(false, it, &[])), [7, 7, 56, 29].map(Err));
}
