//! Turns lines into records, and collects them in rounds. A round has at most one batch for each partition.

use super::json_input::JsonRecord;
use memchr::{memchr, memmem};
use ringlog_base::partition_of;
use ringlog_wire::batch::{BatchBuilder, Codec};

/// The size at which a round ends. With hundreds of partitions, the batches are then still worth compressing.
const ROUND_BYTES_MAX: usize = 8 * 1024 * 1024;

/// How a line becomes a record.
#[derive(Clone, Debug)]
pub enum LineFormat {
    Text {
        /// Separates the key from the value. Without a separator, the whole line is the value.
        separator: Option<String>,
        /// The text that represents a null key or value.
        null: Option<String>,
    },
    /// As `consume --json` prints a record.
    Json,
}

/// What determines the partition of a record.
#[derive(Clone, Copy, Debug)]
pub enum Placement {
    /// The key, as in Java's client. The records of a round that have no key share a partition.
    ByKey,
    /// The key's CRC-32, as in librdkafka, for which an empty key is none.
    ByKeyCrc,
    Fixed(usize),
    /// The field `partition` of its JSON.
    ByLine,
}

#[derive(Clone, Debug)]
pub struct BatcherConf {
    pub topic: String,
    pub partitions: usize,
    pub format: LineFormat,
    pub placement: Placement,
    /// The names and values of the headers that are added to each record.
    pub headers: Vec<(String, String)>,
    pub codec: Codec,
    /// A larger record gets a batch of its own.
    pub batch_bytes_max: usize,
}

/// A line that can't become a record.
#[derive(Debug)]
pub struct BadLine {
    pub number: u64,
    pub text: Vec<u8>,
    /// What is wrong with the line, as the predicate of a sentence. It doesn't explain errors of JSON's syntax.
    pub why: String,
}

pub struct Batcher {
    conf: BatcherConf,
    separator: Option<memmem::Finder<'static>>,
    json: JsonRecord,
    /// The number of lines that have been taken.
    lines: u64,
    round: Round,
}

struct Round {
    batches: Vec<(usize, BatchBuilder)>,
    /// For each partition, its index in `batches`.
    indexes: Vec<Option<usize>>,
    bytes: usize,
    /// The partition for records without keys.
    turn: usize,
}

struct NewRecord<'a> {
    timestamp: i64,
    key: Option<&'a [u8]>,
    value: Option<&'a [u8]>,
    headers: &'a [(&'a [u8], Option<&'a [u8]>)],
    /// The partition that the line names.
    partition: Option<i32>,
}

impl Batcher {
    /// Creates a batcher. A random number chooses the first partition for records without keys.
    #[must_use]
    pub fn new(conf: BatcherConf, random: u64) -> Self {
        let separator = match &conf.format {
            LineFormat::Text { separator: Some(text), .. } => Some(memmem::Finder::new(text).into_owned()),
            _ => None,
        };
        let turn = random.checked_rem(conf.partitions as u64).unwrap_or(0) as usize;
        let round = Round { batches: Vec::new(), indexes: vec![None; conf.partitions], bytes: 0, turn };
        Batcher { conf, separator, json: JsonRecord::default(), lines: 0, round }
    }

    /// Adds whole lines to the round, and returns the number of bytes that it has taken. If these aren't all, the round
    /// is full.
    ///
    /// # Errors
    /// A line is bad. The lines before it were added.
    pub fn add(&mut self, lines: &[u8], now_ms: i64) -> Result<usize, BadLine> {
        let Batcher { conf, separator, json, round, .. } = self;
        let added = conf.headers.iter().map(|(name, value)| (name.as_bytes(), Some(value.as_bytes())));
        let added: Vec<_> = added.collect();
        let mut rest = lines;
        while !rest.is_empty() {
            let (line, later) = match memchr(b'\n', rest) {
                Some(end) => (rest[..end].strip_suffix(b"\r").unwrap_or(&rest[..end]), &rest[end + 1..]),
                None => (rest, &[][..]),
            };
            let has_room = match &conf.format {
                LineFormat::Text { null, .. } => split(line, separator.as_ref()).and_then(|(key, value)| {
                    let is_present = |part: &&[u8]| null.as_ref().is_none_or(|null| null.as_bytes() != *part);
                    let (key, value) = (key.filter(is_present), Some(value).filter(is_present));
                    round.add(
                        conf,
                        &NewRecord { timestamp: now_ms, key, value, headers: &added, partition: None },
                    )
                }),
                LineFormat::Json if line.trim_ascii().is_empty() => Ok(true),
                LineFormat::Json => json.read(line).and_then(|()| {
                    let headers = &Vec::from_iter(json.headers().chain(added.iter().copied()));
                    let (timestamp, partition) = (json.timestamp.unwrap_or(now_ms), json.partition);
                    round.add(
                        conf,
                        &NewRecord { timestamp, key: json.key(), value: json.value(), headers, partition },
                    )
                }),
            };
            if !has_room.map_err(|why| BadLine { number: self.lines + 1, text: line.to_vec(), why })? {
                break;
            }
            (rest, self.lines) = (later, self.lines + 1);
        }
        Ok(lines.len() - rest.len())
    }

    /// Ends the round, and returns its batches with their partitions.
    pub fn take_round(&mut self) -> Vec<(usize, BatchBuilder)> {
        let Round { batches, indexes, bytes, turn } = &mut self.round;
        for (partition, _) in &*batches {
            indexes[*partition] = None;
        }
        if !batches.is_empty() {
            (*bytes, *turn) = (0, (*turn + 1) % indexes.len());
        }
        std::mem::take(batches)
    }
}

/// The key and the value in a line of text.
fn split<'a>(
    line: &'a [u8],
    separator: Option<&memmem::Finder<'_>>,
) -> Result<(Option<&'a [u8]>, &'a [u8]), String> {
    let Some(separator) = separator else { return Ok((None, line)) };
    let missing = || format!("has no separator {:?}", String::from_utf8_lossy(separator.needle()));
    let at = separator.find(line).ok_or_else(missing)?;
    Ok((Some(&line[..at]), &line[at + separator.needle().len()..]))
}

impl Round {
    /// Adds a record, unless the round is full.
    fn add(&mut self, conf: &BatcherConf, record: &NewRecord<'_>) -> Result<bool, String> {
        let NewRecord { timestamp, key, value, headers, .. } = *record;
        let partition = match (conf.placement, record.partition) {
            (Placement::ByKey, _) => key.map_or(self.turn, |key| partition_of(key, conf.partitions)),
            (Placement::ByKeyCrc, _) => key.filter(|key| !key.is_empty()).map_or(self.turn, |key| {
                let mut crc = flate2::Crc::new();
                crc.update(key);
                crc.sum() as usize % conf.partitions
            }),
            (Placement::Fixed(partition), _) => partition,
            (Placement::ByLine, None) => return Err("has no field \"partition\"".to_owned()),
            (Placement::ByLine, Some(named)) => {
                let index = usize::try_from(named).ok().filter(|index| *index < conf.partitions);
                index.ok_or_else(|| format!("is for partition {named}, which {} lacks", conf.topic))?
            }
        };
        if self.bytes >= ROUND_BYTES_MAX {
            return Ok(false);
        }
        let index = *self.indexes[partition].get_or_insert_with(|| {
            self.batches.push((partition, BatchBuilder::new(conf.codec, timestamp)));
            self.batches.len() - 1
        });
        let batch = &mut self.batches[index].1;
        let before = batch.records_bytes();
        let has_room = batch.push_within(conf.batch_bytes_max, timestamp, key, value, headers);
        self.bytes += batch.records_bytes() - before;
        Ok(has_room)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_wire::batch::records;

    fn batcher(format: LineFormat, placement: Placement) -> Batcher {
        let (topic, headers, codec) = ("t".to_owned(), Vec::new(), Codec::None);
        Batcher::new(
            BatcherConf { topic, partitions: 3, format, placement, headers, codec, batch_bytes_max: 100 },
            2,
        )
    }

    /// The records of the round, each as `PARTITION KEY VALUE`.
    fn round(batcher: &mut Batcher) -> Vec<String> {
        let text = |part: Option<Vec<u8>>| part.map_or("-".to_owned(), |it| String::from_utf8(it).unwrap());
        let texts = batcher.take_round().into_iter().flat_map(|(partition, batch)| {
            let records = records(&batch.build()).unwrap().into_iter();
            records.map(move |record| format!("{partition} {} {}", text(record.key), text(record.value)))
        });
        texts.collect()
    }

    #[test]
    fn lines_become_keys_and_values() {
        let format = LineFormat::Text { separator: Some("::".to_owned()), null: Some("NULL".to_owned()) };
        let mut keyed = batcher(format, Placement::Fixed(1));
        let bad = keyed.add(b"a::b::c\r\na::NULL\n::\na:b\nc::d\n", 0).unwrap_err();
        assert_eq!((bad.number, &*bad.why), (4, "has no separator \"::\""));
        assert_eq!(round(&mut keyed), ["1 a b::c", "1 a -", "1  "]);
        let mut plain = batcher(LineFormat::Text { separator: None, null: None }, Placement::Fixed(0));
        assert_eq!(plain.add(b"a::b\n\nlast\r", 0).unwrap(), 11);
        assert_eq!(round(&mut plain), ["0 - a::b", "0 - ", "0 - last\r"]);
    }

    #[test]
    fn keys_can_be_placed_by_their_crc() {
        let mut batcher =
            batcher(LineFormat::Text { separator: Some(":".into()), null: None }, Placement::ByKeyCrc);
        batcher.add(b"123456789:v\n", 0).unwrap();
        // The check value of CRC-32.
        assert_eq!(round(&mut batcher), [format!("{} 123456789 v", 0xCBF4_3926_u32 % 3)]);
    }

    #[test]
    fn a_large_record_is_alone_and_rounds_take_turns() {
        let mut batcher = batcher(LineFormat::Text { separator: None, null: None }, Placement::ByKey);
        let large = "x".repeat(200);
        let lines = format!("a\nb\n{large}\nc\n");
        let mut rest = lines.as_bytes();
        for expected in [&["2 - a", "2 - b"][..], &[&format!("0 - {large}")], &["1 - c"]] {
            rest = &rest[batcher.add(rest, 0).unwrap()..];
            assert_eq!(round(&mut batcher), expected);
        }
        assert!(rest.is_empty());
    }

    #[test]
    fn a_line_must_name_a_partition_of_the_topic_and_blank_lines_count() {
        for (last, why) in
            [("\"partition\":3", "partition 3, which t lacks"), ("\"key\":null", "no field \"partition\"")]
        {
            let mut batcher = batcher(LineFormat::Json, Placement::ByLine);
            batcher.add(b"{\"value\":\"v\",\"partition\":2}\n \n", 0).unwrap();
            let bad = batcher.add(format!("{{\"value\":null,{last}}}").as_bytes(), 0).unwrap_err();
            assert!(bad.number == 3 && bad.why.contains(why), "{bad:?}");
            assert_eq!(round(&mut batcher), ["2 - v"]);
        }
    }
}
