//! What quotas limit, and the values that they may have.

/// What a quota limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum QuotaKey {
    /// Bytes of Produce requests per second.
    ProducerByteRate,
    /// Bytes of responses to Fetch per second.
    ConsumerByteRate,
    /// The share of a thread's time that requests may take, in percent.
    RequestPercentage,
    /// Partitions created and deleted per second.
    ControllerMutationRate,
    /// New connections per second.
    ConnectionCreationRate,
}

/// The value of a quota: finite and above 0.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct QuotaRate(f64);

/// `Eq` holds because a quota is finite, and so never NaN.
impl Eq for QuotaRate {}

impl QuotaRate {
    #[must_use]
    pub fn new(value: f64) -> Option<Self> {
        (value.is_finite() && value > 0.0).then_some(QuotaRate(value))
    }

    #[must_use]
    pub fn get(self) -> f64 {
        self.0
    }
}

/// How far a value may be from a whole number and still count as whole.
const FRACTION_MAX: f64 = 1e-6;

impl QuotaKey {
    pub const ALL: [QuotaKey; 5] = {
        let [produced, consumed, requests, mutations] = QuotaKey::OF_CLIENTS;
        [produced, consumed, requests, mutations, QuotaKey::ConnectionCreationRate]
    };

    /// The quotas of users and client IDs.
    pub(super) const OF_CLIENTS: [QuotaKey; 4] = [
        QuotaKey::ProducerByteRate,
        QuotaKey::ConsumerByteRate,
        QuotaKey::RequestPercentage,
        QuotaKey::ControllerMutationRate,
    ];

    /// The name in Apache Kafka's protocol.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            QuotaKey::ProducerByteRate => "producer_byte_rate",
            QuotaKey::ConsumerByteRate => "consumer_byte_rate",
            QuotaKey::RequestPercentage => "request_percentage",
            QuotaKey::ControllerMutationRate => "controller_mutation_rate",
            QuotaKey::ConnectionCreationRate => "connection_creation_rate",
        }
    }

    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        QuotaKey::ALL.into_iter().find(|key| key.name() == name)
    }

    /// Validates a quota value that a client sent. Unlike Apache Kafka, this always rejects NaN and infinite values.
    ///
    /// # Errors
    /// The reason, in Kafka's words if Kafka has the rule.
    pub fn check(self, value: f64) -> Result<QuotaRate, String> {
        let name = self.name();
        let largest = match self {
            QuotaKey::ProducerByteRate | QuotaKey::ConsumerByteRate => Some((i64::MAX as f64, "a LONG")),
            QuotaKey::ConnectionCreationRate => Some((f64::from(i32::MAX), "an INT")),
            QuotaKey::RequestPercentage | QuotaKey::ControllerMutationRate => None,
        };
        if value.is_nan() || value <= 0.0 {
            return Err(format!("Quota {name} must be greater than 0"));
        }
        if let Some((largest, kind)) = largest {
            if value > largest {
                return Err(format!("Proposed value for {name} is too large for {kind}."));
            }
            if value % 1.0 > FRACTION_MAX {
                return Err(format!("{name} cannot be a fractional value."));
            }
        }
        QuotaRate::new(value).ok_or_else(|| format!("Quota {name} must be finite"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_checked_with_kafkas_messages() {
        use QuotaKey::*;
        let too_large = "Proposed value for consumer_byte_rate is too large for a LONG.";
        for (key, value, refusal) in [
            (ProducerByteRate, 1.0, None),
            (ProducerByteRate, 5.000_000_1, None),
            (ProducerByteRate, 1.5, Some("producer_byte_rate cannot be a fractional value.")),
            (ProducerByteRate, 0.0, Some("Quota producer_byte_rate must be greater than 0")),
            (ProducerByteRate, f64::NAN, Some("Quota producer_byte_rate must be greater than 0")),
            (ConsumerByteRate, f64::INFINITY, Some(too_large)),
            (
                ConnectionCreationRate,
                3e9,
                Some("Proposed value for connection_creation_rate is too large for an INT."),
            ),
            (RequestPercentage, 0.5, None),
            (RequestPercentage, f64::INFINITY, Some("Quota request_percentage must be finite")),
            (ControllerMutationRate, 0.5, None),
            (ControllerMutationRate, -1.0, Some("Quota controller_mutation_rate must be greater than 0")),
        ] {
            assert_eq!(key.check(value).err().as_deref(), refusal, "{key:?} {value}");
            assert_eq!(QuotaKey::from_name(key.name()), Some(key));
        }
    }
}
