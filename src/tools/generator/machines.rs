//! The measurements of one machine in a form that loses nothing, and their merger into those of a whole run.

use crate::engine::{PhaseRun, Sink};
use crate::job::Load;
use crate::measure::{Counts, Hist, Measures, RunInterval, RunPart, Series, ThreadInterval};
use crate::shape::SentShapes;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hdrhistogram::serialization::{Deserializer, Serializer as _, V2DeflateSerializer};
use ringlog_base::SortedMap;
use serde::{Deserialize, Serialize};
use std::sync::mpsc::Sender;

/// What one machine has measured. Histograms are in HdrHistogram's compressed format, in Base64.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MachineRun {
    intervals: Vec<MachineInterval>,
    sizes: String,
    keys: String,
    warmup_seconds: f64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MachineInterval {
    /// Start and end in ns since the phase began.
    span: (u64, u64),
    part: RunPart,
    counts: Counts,
    cpu_ns: u64,
    histograms: SortedMap<String, String>,
}

/// Collects the intervals for `MachineRun::new`.
impl Sink for Sender<MachineInterval> {
    fn on_interval(&mut self, interval: &RunInterval, measures: &Measures) {
        let nanos = |seconds: f64| (seconds * 1e9).round() as u64;
        let hists = measures.hists().into_iter().filter(|(_, hist)| !hist.is_empty());
        let _ = self.send(MachineInterval {
            span: (nanos(interval.start), nanos(interval.start + interval.seconds)),
            part: interval.part,
            counts: measures.counts.clone(),
            cpu_ns: nanos(interval.cpu_share * interval.seconds),
            histograms: hists.map(|(name, hist)| (name.to_owned(), encode(hist))).collect(),
        });
    }
}

impl MachineRun {
    #[must_use]
    pub fn new(intervals: Vec<MachineInterval>, run: &PhaseRun) -> Self {
        let (sizes, keys) = (encode(&run.shapes.sizes), STANDARD.encode(&run.shapes.keys));
        MachineRun { intervals, sizes, keys, warmup_seconds: run.warmup_seconds }
    }
}

/// Merges the machines' intervals, and passes each to `sink`. Returns `None` if a histogram is damaged.
pub fn merge(machines: &[&MachineRun], load: &Load, sink: &mut dyn Sink) -> Option<PhaseRun> {
    let (mut merged, mut shapes) = (SortedMap::<_, Vec<&MachineInterval>>::new(), SentShapes::default());
    for machine in machines {
        let keys = STANDARD.decode(&machine.keys).ok()?;
        let mut own = SentShapes { keys, ..SentShapes::default() };
        add_encoded(&mut own.sizes, &machine.sizes)?;
        shapes.merge(&own);
        machine.intervals.iter().for_each(|it| merged.entry((it.span.0, it.part)).or_default().push(it));
    }
    let (mut series, mut owed) = (Series::new(1), 0_i128);
    for (number, ((start, part), intervals)) in merged.iter().enumerate() {
        let end = intervals.iter().map(|it| it.span.1).max()?.max(*start);
        let mut measures = sum(intervals)?;
        let Counts { acked, unfinished, .. } = measures.counts;
        owed += i128::from(acked.records + unfinished) * i128::from(load.readers())
            - i128::from(measures.e2e.len());
        if number + 1 == merged.len() && load.measures_e2e() && owed > 0 {
            // Nobody knows when these records were due, so they get the age of the whole run.
            measures.counts.unreceived += owed as u64;
            measures.e2e.saturating_record_n(end, owed as u64);
        }
        let (row, measures) =
            series.add(ThreadInterval { number, span: (*start, end), measures }, |_| *part, || None)?;
        sink.on_interval(row, &measures);
    }
    let ((intervals, totals), warmup_seconds) =
        (series.finish(&mut |_, _| {}), machines.first()?.warmup_seconds);
    Some(PhaseRun { intervals, totals, shapes, warmup_seconds, steady: true, interrupted: false })
}

/// The processor time is that of the busiest thread.
fn sum(intervals: &[&MachineInterval]) -> Option<Box<Measures>> {
    let mut measures = Box::<Measures>::default();
    for interval in intervals {
        measures.counts.merge(&interval.counts);
        measures.cpu_ns = measures.cpu_ns.max(interval.cpu_ns);
        for (name, hist) in measures.hists_mut() {
            interval.histograms.get(name).map_or(Some(()), |text| add_encoded(hist, text))?;
        }
    }
    Some(measures)
}

fn encode(hist: &Hist) -> String {
    let mut bytes = Vec::new();
    V2DeflateSerializer::new().serialize(hist, &mut bytes).expect("writing to memory doesn't fail");
    STANDARD.encode(bytes)
}

fn add_encoded(hist: &mut Hist, text: &str) -> Option<()> {
    let other: Hist = Deserializer::new().deserialize(&mut &STANDARD.decode(text).ok()?[..]).ok()?;
    hist.add(other).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::JobSettings;
    use ringlog_base::random::Random;
    use std::sync::mpsc::channel;

    /// Three seconds in which a machine gets 100 acknowledgements and `received` records each. `all` gets each latency too.
    fn machine(seed: u64, received: u64, all: &mut Measures) -> MachineRun {
        let ((mut sink, collected), mut series, mut random) = (channel(), Series::new(1), Random::new(seed));
        for number in 0..3 {
            let mut measures = Box::<Measures>::default();
            measures.counts.acked.add(100, 1000);
            (0..100).for_each(|_| measures.ack.saturating_record(random.below(seed * 1_000_000)));
            (0..received).for_each(|_| measures.e2e.saturating_record(random.below(9_000_000)));
            all.merge(&measures);
            let span = (number as u64 * 1_000_000_000, (number as u64 + 1) * 1_000_000_000);
            let (row, measures) = series
                .add(ThreadInterval { number, span, measures }, |_| RunPart::Measured, || None)
                .unwrap();
            sink.on_interval(row, &measures);
        }
        let sizes = encode(&SentShapes::default().sizes);
        MachineRun {
            intervals: collected.try_iter().collect(),
            sizes,
            keys: String::new(),
            warmup_seconds: 0.0,
        }
    }

    #[test]
    fn machines_merge_to_the_histogram_of_all_samples_and_miss_no_record() {
        let mut settings = JobSettings::default();
        settings.set("consumers", "1", "test");
        let load = Load::parse(&settings).unwrap();
        for (received, unreceived) in [(200, 0), (150, 150)] {
            let mut all = Measures::default();
            let mut machines = [machine(1, 0, &mut all), machine(50, received, &mut all)];
            let run = merge(&[&machines[0], &machines[1]], &load, &mut channel().0).unwrap();
            assert!(run.totals.measures.ack == all.ack && run.totals.seconds == 3.0);
            assert_eq!((run.totals.counts.unreceived, run.totals.measures.e2e.len()), (unreceived, 600));
            machines[0].sizes.truncate(8);
            assert!(merge(&[&machines[0]], &load, &mut channel().0).is_none());
        }
    }
}
