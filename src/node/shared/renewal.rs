//! The state of the automatic renewal of this node's certificate. `meshwork serve` renews it, and reports here.

use meshwork_core::stats::ShardStats;

/// The outcome of the latest attempts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RenewalState {
    /// The operator renews the certificate.
    #[default]
    Manual,
    /// The certificate is not due, or was just renewed.
    Working,
    /// The issuer is unreachable, or the new certificate cannot be installed.
    Failing,
    /// The issuer refuses this node.
    Refused,
}

impl RenewalState {
    pub(crate) fn report(self, stats: &mut ShardStats) {
        stats.renewal_enabled = u64::from(self != Self::Manual);
        stats.renewal_failing = u64::from(matches!(self, Self::Failing | Self::Refused));
        stats.renewal_refused = u64::from(self == Self::Refused);
    }
}
