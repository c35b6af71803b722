//! Chooses the version of an API for a broker.

use super::error::ClientError;
use ringlog_admin::SupportedApi;
use ringlog_base::SortedMap;
use ringlog_wire::generated::ApiVersionsResponse;

/// The API versions that one broker supports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BrokerVersions(SortedMap<i16, (i16, i16)>);

impl BrokerVersions {
    #[must_use]
    pub fn new(answer: &ApiVersionsResponse) -> Self {
        let keys = answer.api_keys.iter();
        BrokerVersions(keys.map(|key| (key.api_key, (key.min_version, key.max_version))).collect())
    }

    /// The newest version that both sides support.
    ///
    /// # Errors
    /// There is no common version. The error names `broker`.
    pub fn pick(&self, api: SupportedApi, broker: &str) -> Result<i16, ClientError> {
        let theirs = self.0.get(&api.key).copied();
        let picked = theirs.map(|(min, max)| (api.min.max(min), api.max.min(max)));
        match picked {
            Some((low, high)) if low <= high => Ok(high),
            _ => Err(ClientError::Unsupported { broker: broker.to_owned(), api: api.name, theirs }),
        }
    }

    /// Whether the broker has an API in a version that this client supports.
    #[must_use]
    pub fn has(&self, api: SupportedApi) -> bool {
        self.pick(api, "").is_ok()
    }

    /// All APIs of the broker, as (key, oldest version, newest version).
    pub fn iter(&self) -> impl Iterator<Item = (i16, i16, i16)> + '_ {
        self.0.iter().map(|(key, (min, max))| (*key, *min, *max))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_admin::api;

    #[test]
    fn the_newest_common_version_is_spoken() {
        let versions = BrokerVersions([(0, (0, 9)), (1, (13, 18))].into());
        assert_eq!(versions.pick(api::PRODUCE, "b"), Ok(9));
        let error = versions.pick(api::FETCH, "b:1").unwrap_err().to_string();
        assert!(error.contains("b:1") && error.contains("13 to 18"), "{error}");
        assert!(!versions.has(api::METADATA));
        assert!(api::PRODUCE.is_flexible(9) && !api::PRODUCE.is_flexible(8));
    }
}
