//! Tables of metrics. Each metric is declared once, with its name and help text.

use super::counter::{Counter, Gauge};
use super::families::MetricFamily;
use std::fmt;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetricKind {
    /// A value that only rises.
    Counter,
    /// A value that can rise and fall.
    Gauge,
    /// A distribution of values, counted in buckets.
    Histogram,
}

impl MetricKind {
    /// The type's name in the Prometheus and OpenMetrics text formats.
    pub(super) fn name(self) -> &'static str {
        match self {
            MetricKind::Counter => "counter",
            MetricKind::Gauge => "gauge",
            MetricKind::Histogram => "histogram",
        }
    }
}

/// A fixed-point decimal number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Decimal {
    pub digits: i128,
    pub decimals: u32,
}

impl fmt::Display for Decimal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sign = if self.digits < 0 { "-" } else { "" };
        let (digits, one) = (self.digits.unsigned_abs(), 10_u128.pow(self.decimals));
        match (digits / one, digits % one) {
            (whole, 0) => write!(f, "{sign}{whole}"),
            (whole, part) => write!(f, "{sign}{whole}.{part:0width$}", width = self.decimals as usize),
        }
    }
}

/// The current value of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Metric {
    pub family: MetricFamily,
    pub value: Decimal,
}

/// A type that can be a field of a metrics table.
pub(super) trait Field {
    const KIND: MetricKind;
    fn value(&self) -> Decimal;
}

impl<const DECIMALS: u32> Field for Counter<DECIMALS> {
    const KIND: MetricKind = MetricKind::Counter;

    fn value(&self) -> Decimal {
        Decimal { digits: self.get().into(), decimals: DECIMALS }
    }
}

impl<const DECIMALS: u32> Field for Gauge<DECIMALS> {
    const KIND: MetricKind = MetricKind::Gauge;

    fn value(&self) -> Decimal {
        Decimal { digits: self.get().cast_signed().into(), decimals: DECIMALS }
    }
}

pub(super) fn metric<F: Field>(name: &'static str, help: &'static str, field: &F) -> Metric {
    Metric { family: MetricFamily { name, kind: F::KIND, help }, value: field.value() }
}

/// Declares a table of metrics, and a struct for snapshots of it, with which two moments can be compared.
macro_rules! table {
    ($(#[$about:meta])* $table:ident, $snapshot:ident; $($kind:ident $name:ident = $help:literal;)*) => {
        $(#[$about])*
        // Tables don't share cache lines, so that the updates of one shard don't slow down another.
        #[repr(align(128))]
        #[derive(Debug, Default)]
        pub struct $table {
            $(#[doc = $help] pub $name: $kind,)*
        }

        /// The values of a table at one moment.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub struct $snapshot {
            $(#[doc = $help] pub $name: u64,)*
        }

        impl $table {
            #[must_use]
            pub fn snapshot(&self) -> $snapshot {
                $snapshot { $($name: self.$name.get(),)* }
            }

            /// All metrics in the order of their declaration.
            #[must_use]
            pub fn metrics(&self) -> Vec<Metric> {
                vec![$(metric(stringify!($name), $help, &self.$name),)*]
            }
        }
    };
}

pub(super) use table;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decimals_are_exact() {
        let text = |digits, decimals| Decimal { digits, decimals }.to_string();
        assert_eq!(
            [text(0, 6), text(7, 0), text(5_000_000, 6), text(1_002_003, 6)],
            ["0", "7", "5", "1.002003"]
        );
        assert_eq!([text(-1, 0), text(-1_500, 3)], ["-1", "-1.500"]);
        assert_eq!(text(u64::MAX.into(), 6), "18446744073709.551615");
    }
}
