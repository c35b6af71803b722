//! Writes a result as OpenMessaging Benchmark does, for its chart tools. Latencies are in ms, and delays in whole µs.
//!
//! Its publish latency is our `ack`, which begins at the due time and so is never the smaller. Its publish delay is our `lag`.

use ringlog_generator::engine::Sink;
use ringlog_generator::job::Load;
use ringlog_generator::measure::{Hist, Measures, RunInterval, RunPart};
use serde_json::{Map, Value, json};
use std::sync::mpsc::Sender;

/// The length of one entry of the lists.
const PERIOD_SECONDS: f64 = 10.0;

const QUANTILES: [(&str, f64); 7] = [
    ("50pct", 0.5),
    ("75pct", 0.75),
    ("95pct", 0.95),
    ("99pct", 0.99),
    ("999pct", 0.999),
    ("9999pct", 0.9999),
    ("Max", 1.0),
];

/// Joins the measured intervals into periods, and sends the figures of each by name.
pub struct Periods {
    figures: Sender<(String, Value)>,
    readers: u64,
    backlog: u64,
    seconds: f64,
    measures: Box<Measures>,
}

impl Periods {
    #[must_use]
    pub fn new(load: &Load, figures: Sender<(String, Value)>) -> Self {
        Periods {
            figures,
            readers: load.readers().into(),
            backlog: 0,
            seconds: 0.0,
            measures: Box::default(),
        }
    }

    fn end_period(&mut self) {
        let (counts, seconds) = (&self.measures.counts, std::mem::take(&mut self.seconds));
        if seconds > 0.0 {
            let rates = [
                ("publishRate", counts.acked.records),
                ("publishErrorRate", counts.given_up),
                ("consumeRate", counts.received.records),
            ];
            let rates = rates.map(|(name, count)| (name.to_owned(), json!(count as f64 / seconds)));
            let all = rates.into_iter().chain([("backlog".to_owned(), json!(self.backlog))]);
            all.chain(latency_figures(&self.measures)).for_each(|figure| _ = self.figures.send(figure));
        }
        self.measures.reset();
    }
}

impl Sink for Periods {
    fn on_interval(&mut self, interval: &RunInterval, measures: &Measures) {
        if interval.part == RunPart::Drain {
            return self.end_period();
        }
        let counts = &measures.counts;
        self.backlog =
            (self.backlog + counts.acked.records * self.readers).saturating_sub(counts.received.records);
        if interval.part == RunPart::Measured {
            self.measures.merge(measures);
            self.seconds += interval.seconds;
        }
        if self.seconds > PERIOD_SECONDS - 1e-6 {
            self.end_period();
        }
    }
}

/// Each histogram with its name, and whether it is a delay.
fn histograms(measures: &Measures) -> [(&'static str, &Hist, bool); 3] {
    [
        ("publishLatency", &measures.ack, false),
        ("publishDelayLatency", &measures.lag, true),
        ("endToEndLatency", &measures.e2e, false),
    ]
}

fn in_unit(ns: u64, is_delay: bool) -> Value {
    if is_delay { json!(ns / 1000) } else { json!(ns as f64 / 1e6) }
}

fn latency_figures(measures: &Measures) -> impl Iterator<Item = (String, Value)> {
    histograms(measures).into_iter().flat_map(|(name, hist, is_delay)| {
        let at = |(suffix, quantile)| {
            (format!("{name}{suffix}"), in_unit(hist.value_at_quantile(quantile), is_delay))
        };
        let mean = json!(hist.mean() / if is_delay { 1e3 } else { 1e6 });
        QUANTILES.map(at).into_iter().chain([(format!("{name}Avg"), mean)])
    })
}

/// `periods` are the figures that `Periods` has sent.
#[must_use]
pub fn result_json(
    [workload, driver]: [&str; 2],
    load: &Load,
    totals: &Measures,
    periods: &mut dyn Iterator<Item = (String, Value)>,
) -> String {
    let mut result = json!({
        "workload": workload,
        "driver": driver,
        "messageSize": load.sizes.mean() as u64,
        "topics": load.topics,
        "partitions": load.partitions,
        "producersPerTopic": load.producers / load.topic_sets(),
        "consumersPerTopic": load.group_size,
    });
    for (name, figure) in periods {
        match &mut result[name] {
            Value::Array(list) => list.push(figure),
            none => *none = json!([figure]),
        }
    }
    let aggregated = |name: &str| format!("aggregated{}{}", name[..1].to_uppercase(), &name[1..]);
    latency_figures(totals).for_each(|(name, figure)| result[aggregated(&name)] = figure);
    for (name, hist, is_delay) in histograms(totals) {
        let steps = hist.iter_quantiles(100).filter(|_| !hist.is_empty());
        let points =
            steps.map(|it| (format!("{:?}", it.percentile()), in_unit(it.value_iterated_to(), is_delay)));
        result[aggregated(name) + "Quantiles"] = Map::from_iter(points).into();
    }
    format!("{result:#}\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_generator::job::JobSettings;
    use ringlog_generator::measure::{Series, ThreadInterval};

    #[test]
    fn periods_of_ten_seconds_have_their_units_and_leave_out_the_warm_up() {
        let mut settings = JobSettings::default();
        settings.set("subscriptions", "2", "test");
        let (load, (sender, figures)) = (Load::parse(&settings).unwrap(), std::sync::mpsc::channel());
        let (mut periods, mut series) = (Periods::new(&load, sender), Series::new(1));
        for number in 0..18 {
            let mut measures = Box::<Measures>::default();
            (measures.counts.acked.records, measures.counts.received.records) = (100, 199);
            measures.ack.saturating_record(if number < 2 { 900_000_000 } else { 2_000_000 });
            measures.lag.saturating_record(50_100);
            let span = (number as u64 * 1_000_000_000, (number as u64 + 1) * 1_000_000_000);
            let part =
                [RunPart::Warmup, RunPart::Measured, RunPart::Drain][usize::from(number > 1) + number / 17];
            let (row, measures) =
                series.add(ThreadInterval { number, span, measures }, |_| part, || None).unwrap();
            periods.on_interval(row, &measures);
        }
        let totals = series.finish(&mut |_, _| {}).1.measures;
        let result: Value =
            serde_json::from_str(&result_json(["w", "d"], &load, &totals, &mut figures.try_iter())).unwrap();
        assert_eq!((&result["publishRate"], &result["backlog"]), (&json!([100.0, 100.0]), &json!([12, 17])));
        assert_eq!(result["publishDelayLatency99pct"], json!([50, 50]));
        for figure in
            [&result["aggregatedPublishLatencyMax"], &result["aggregatedPublishLatencyQuantiles"]["100.0"]]
        {
            assert!((figure.as_f64().unwrap() - 2.0).abs() < 0.01, "{figure}");
        }
    }
}
