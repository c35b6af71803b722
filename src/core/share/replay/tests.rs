//! Replays with a client that has one batch of records and one of letters.

use super::*;
use crate::dead_letter::tests::{format, letters};
use std::task::{Context, Poll, Waker};

/// A topic `t` with one batch, and a topic `letters`.
#[derive(Default)]
struct Client {
    source: Bytes,
    letters: Bytes,
    produced: Vec<(Place, Record)>,
    committed: Offset,
    metadata: String,
    /// So many records are accepted, if there is a limit.
    room: Option<usize>,
}

impl ReplayClient for Client {
    type Error = ();

    async fn fetch(&mut self, (topic, _): &Place, _: Offset, _: i32) -> Result<Stored, ()> {
        let batches = if topic == "t" { self.source.clone() } else { self.letters.clone() };
        Ok(if batches.is_empty() { Stored::AbsentUpto(Offset::MAX) } else { Stored::Batches(batches) })
    }

    async fn produce(&mut self, place: &Place, batch: Bytes) -> Result<(), ()> {
        if self.room == Some(self.produced.len()) {
            return Err(());
        }
        visit(&batch, &(0..Offset::MAX), 1 << 20, |view| {
            self.produced.push((place.clone(), Record::of(view)))
        })
        .map(drop)
        .ok_or(())
    }

    async fn commit(&mut self, _: &Place, passed: &Passed) -> Result<(), ()> {
        (self.committed, self.metadata) = (passed.offset(), passed.metadata());
        Ok(())
    }
}

fn source() -> Bytes {
    let batch = BatchBuilder::new(Codec::Lz4, 0).record_with_headers(
        0,
        Some(b"k"),
        Some(&vec![7; 300_000]),
        &[(b"trace", b"x"), (TOPIC.as_bytes(), b"other"), (KEY.as_bytes(), b"own")],
    );
    batch.record(0, None, Some(b"")).record(0, Some(b"k"), None).build()
}

fn run(client: &mut Client, change: impl FnOnce(&mut Replay)) -> Replay {
    let mut replay = Replay {
        group: "g".into(),
        topics: ["t".into()].into(),
        letters_max: 9,
        record_bytes_max: 1 << 20,
        ..Replay::default()
    };
    change(&mut replay);
    let (place, passed) =
        (("letters".to_owned(), 0), Passed::read(Some(&(client.committed, client.metadata.clone())), 0));
    let end = iter_batches(&client.letters).last().map_or(0, |(_, meta)| meta.last_offset() + 1);
    let outcome =
        std::pin::pin!(replay.run(client, &place, passed, end)).poll(&mut Context::from_waker(Waker::noop()));
    assert!(matches!(outcome, Poll::Ready(outcome) if outcome.is_ok() == client.room.is_none()));
    replay
}

#[test]
fn records_come_back_unchanged_from_their_letters_or_from_their_topic() {
    let mut expected = Vec::new();
    visit(&source(), &(0..3), 1 << 20, |view| expected.push((("t".to_owned(), 3), Record::of(view))));
    for (copies, is_compacted) in [(true, false), (true, true), (false, false), (false, true)] {
        let (letters, _) = letters(format(copies, is_compacted, 1 << 20), &source(), 0..3);
        let mut client =
            Client { source: if copies { Bytes::new() } else { source() }, letters, ..Client::default() };
        assert_eq!([2, 9, 9].map(|most| run(&mut client, |it| it.letters_max = most).letters()), [2, 1, 0]);
        assert_eq!(client.produced, expected, "{copies}, {is_compacted}");
    }
}

#[test]
fn a_replay_writes_nothing_that_is_gone_or_is_not_the_groups_own() {
    let client =
        || Client { letters: letters(format(false, false, 1 << 20), &source(), 0..3).0, ..Client::default() };
    let changes: [fn(&mut Replay); 4] =
        [|_| (), |it| it.mode = Mode::Count, |it| it.group.push('2'), |it| it.topics.clear()];
    let outcomes = changes.map(|change| {
        let mut client = client();
        let replay = run(&mut client, change);
        (replay.letters(), replay.gone.len(), client.produced.len(), client.committed)
    });
    assert_eq!(outcomes, [(3, 3, 0, 3), (3, 0, 0, 0), (0, 0, 0, 3), (0, 0, 0, 0)]);
}

#[test]
fn a_replay_passes_no_letter_that_it_has_not_replayed() {
    let letters = letters(format(false, false, 1 << 20), &source(), 0..3).0;
    let mut client = Client { source: source(), letters, ..Client::default() };
    let replay = run(&mut client, |it| it.record_bytes_max = 1000);
    assert_eq!((replay.letters(), replay.obstacles.len(), client.committed), (0, 1, 0));
    client.room = Some(1);
    (0..2).for_each(|_| drop(run(&mut client, |_| ())));
    assert_eq!((client.produced.len(), client.committed), (1, 1), "a second attempt repeats nothing");
}

#[test]
fn a_batch_that_cannot_be_decoded_stops_a_replay() {
    let letters = letters(format(false, false, 1 << 20), &source(), 0..3).0;
    let mut damaged = source().to_vec();
    damaged[61..].fill(0xff);
    for letters in [letters, damaged.clone().into()] {
        let mut client = Client { source: damaged.clone().into(), letters, ..Client::default() };
        let replay = run(&mut client, |_| ());
        assert_eq!((replay.gone.len(), replay.obstacles.len(), client.committed), (0, 1, 0));
    }
}

#[test]
fn another_record_at_the_offset_of_a_letter_is_not_replayed() {
    let letters = letters(format(false, false, 1 << 20), &source(), 0..1).0;
    let source = BatchBuilder::new(Codec::None, 5).record(5, None, Some(b"new")).build();
    let mut client = Client { source, letters, ..Client::default() };
    assert_eq!((run(&mut client, |_| ()).gone.len(), client.produced.len()), (1, 0));
}

/// A client with the letters of records whose keys are their offsets.
fn numbered(count: Offset) -> Client {
    let add = |batch: BatchBuilder, nth: Offset| batch.record(0, Some(nth.to_string().as_bytes()), None);
    let source = (0..count).fold(BatchBuilder::new(Codec::None, 0), add).build();
    Client { letters: letters(format(true, false, 1 << 20), &source, 0..count).0, ..Client::default() }
}

fn choices(texts: &str) -> Vec<(Choice, bool)> {
    texts.split_whitespace().map(|text| (text.parse().unwrap(), false)).collect()
}

#[test]
fn a_chosen_letter_is_replayed_once_and_the_others_stay() {
    let mut client = numbered(7);
    let written = ["t:3@2-3 t:3@5", "t:3@3 t:2 u", "t:3@0", "", ""].map(|texts| {
        run(&mut client, |it| it.chosen = choices(texts));
        client.produced.drain(..).map(|(_, it)| key_text(&it.key.unwrap())).collect::<String>()
    });
    assert_eq!(written, ["235", "", "0", "146", ""]);
    assert_eq!((client.committed, client.metadata.as_str()), (7, ""));
}

#[test]
fn a_replay_stops_before_a_letter_that_it_could_not_remember() {
    let mut client = numbered(500);
    let odd: Vec<_> = (1..500).step_by(2).map(|offset| format!("t:3@{offset}")).collect();
    let replay = run(&mut client, |it| (it.chosen, it.letters_max) = (choices(&odd.join(" ")), 999));
    assert_eq!((client.produced.len(), replay.obstacles.len()), (choice::RANGES_MAX, 1));
    run(&mut client, |it| it.letters_max = 999);
    assert_eq!((client.produced.len(), client.committed), (500, 500));
}

#[test]
fn a_compacted_topic_gets_no_record() {
    let written = [None, Some("t"), Some("plain")].map(|target| {
        let mut client = numbered(2);
        run(&mut client, |it| {
            it.hazards.insert("t".into(), "it is compacted".into());
            it.target = target.map(|name| (name.into(), 1));
        });
        (client.produced.len(), client.committed)
    });
    assert_eq!(written, [(0, 0), (0, 0), (2, 2)]);
}

#[test]
fn a_malformed_choice_never_means_more_records() {
    for text in ["a-1", "a:1", "a:1@2", "a:1@2-3"] {
        assert_eq!(text.parse::<Choice>().unwrap().to_string(), text);
    }
    for text in ["a:", "a@2", "a:1@", "a:1@2-", "a:1@-2", "a:1@3-2", "a:1@9223372036854775807"] {
        assert!(text.parse::<Choice>().is_err(), "{text}");
    }
}

#[test]
fn replayed_ranges_are_cut_at_the_end_of_a_copy() {
    let metadata = "replayed 2+3 5+1";
    for (end, expected) in [(21, None), (20, Some("replayed 2+3")), (13, Some("replayed 2+1")), (4, Some(""))]
    {
        assert_eq!(cut_metadata("q.replay", 10, metadata, end).as_deref(), expected);
        assert_eq!(cut_metadata("q", 10, metadata, end), None);
    }
}

#[test]
fn letters_that_were_deleted_before_their_replay_are_named_once() {
    let (place, committed) = (("letters".to_owned(), 0), (1, "replayed 1+2 4+2".to_owned()));
    let passed = Passed::read(Some(&committed), 9);
    let named = passed.expired(&place).unwrap();
    assert!(named.starts_with("up to 5 letters in letters:0@1-8 expired"), "{named}");
    assert_eq!(Passed::read(Some(&committed), 1).expired(&place), None);
    let (mut client, mut replay) = (Client::default(), Replay::default());
    let outcome = std::pin::pin!(replay.run(&mut client, &place, passed, 10))
        .poll(&mut Context::from_waker(Waker::noop()));
    assert_eq!((outcome, replay.expired, client.committed), (Poll::Ready(Ok(10)), vec![named], 10));
}
