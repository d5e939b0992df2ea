//! Decides from the `OTEL_*` variables whether this process sends traces, and which requests it samples.
//!
//! The decision uses no OpenTelemetry crate, so that every build tests it. `traces` applies it.

/// Any of these names a collector.
const COLLECTORS: [&str; 2] = ["OTEL_EXPORTER_OTLP_ENDPOINT", "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT"];
const DISABLED: &str = "OTEL_SDK_DISABLED";
const SAMPLER: &str = "OTEL_TRACES_SAMPLER";
const RATIO: &str = "OTEL_TRACES_SAMPLER_ARG";

/// The sampling of a process that sends traces.
#[derive(Debug, PartialEq)]
pub(crate) struct Sampling {
    /// The client offers one in this many requests to the sampler; zero means none.
    pub(crate) one_in: u32,
    /// The fraction of trace ids that the sampler accepts.
    pub(crate) ratio: f64,
    /// Whether a request that arrives with a sampled trace is recorded regardless of `ratio`.
    pub(crate) is_parent_based: bool,
    /// A warning about a sampler that is not supported.
    pub(crate) warning: Option<String>,
}

/// Returns `None` if the process sends no traces. `variable` reads the environment.
pub(crate) fn decide(
    variable: impl Fn(&str) -> Option<String>,
    is_single_request: bool,
) -> Result<Option<Sampling>, String> {
    // OpenTelemetry treats an empty variable as unset, and ignores the case of its words.
    let word = |name: &str| variable(name).map(|text| text.trim().to_lowercase()).filter(|text| !text.is_empty());
    if word(DISABLED).as_deref() == Some("true") || COLLECTORS.iter().all(|name| word(name).is_none()) {
        return Ok(None);
    }
    let given_ratio = || {
        let Some(text) = word(RATIO) else { return Ok(None) };
        let ratio = text.parse::<f64>().ok().filter(|ratio| (0.0..=1.0).contains(ratio));
        ratio.map(Some).ok_or_else(|| format!("{RATIO} = {text:?} is no share of requests"))
    };
    let sampler = word(SAMPLER);
    let name = sampler.as_deref().unwrap_or_default();
    let root = name.strip_prefix("parentbased_");
    let ratio = match root.unwrap_or(name) {
        "always_on" => 1.0,
        "always_off" => 0.0,
        "traceidratio" => given_ratio()?.unwrap_or(1.0),
        _ => {
            // The argument of another sampler need not be a ratio.
            let ratio = if sampler.is_some() { given_ratio().unwrap_or(None) } else { given_ratio()? };
            // By default a command that sends one request traces it, and other commands trace nothing.
            let one_in = ratio.map_or(u32::from(is_single_request), one_in);
            let warning = sampler.as_ref().map(|name| format!("{SAMPLER} = {name:?} is not supported, and is ignored"));
            return Ok(Some(Sampling { one_in, ratio: 1.0, is_parent_based: true, warning }));
        }
    };
    let (one_in, is_parent_based) = (u32::from(ratio > 0.0), root.is_some());
    Ok((one_in > 0 || is_parent_based).then_some(Sampling { one_in, ratio, is_parent_based, warning: None }))
}

/// Converts a fraction to "one in N"; zero means never.
fn one_in(ratio: f64) -> u32 {
    // The cast saturates for fractions below one in 2^32.
    if ratio == 0.0 { 0 } else { (1.0 / ratio).round() as u32 }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The sampling of a node that has a collector and these variables.
    fn of(variables: &[(&str, &str)]) -> Result<Option<(u32, f64, bool)>, String> {
        let all = [variables, &[(COLLECTORS[0], "http://127.0.0.1:4318")]].concat();
        let variable = |name: &str| all.iter().find(|(known, _)| *known == name).map(|(_, value)| (*value).to_owned());
        Ok(decide(variable, false)?.map(|it| (it.one_in, it.ratio, it.is_parent_based)))
    }

    #[test]
    fn a_disabled_process_and_one_without_a_collector_send_nothing() {
        assert_eq!(of(&[(DISABLED, "TRUE"), (RATIO, "half")]), Ok(None));
        assert_eq!(of(&[(COLLECTORS[0], "")]), Ok(None));
        assert_eq!(of(&[(DISABLED, "false")]), Ok(Some((0, 1.0, true))));
    }

    #[test]
    fn each_sampler_has_its_standard_meaning() {
        for (sampler, meant) in [
            ("always_on", Some((1, 1.0, false))),
            ("always_off", None),
            ("traceidratio", Some((1, 0.25, false))),
            ("parentbased_always_on", Some((1, 1.0, true))),
            ("parentbased_always_off", Some((0, 0.0, true))),
            ("parentbased_traceidratio", Some((1, 0.25, true))),
            ("xray", Some((4, 1.0, true))),
            ("", Some((4, 1.0, true))),
        ] {
            assert_eq!(of(&[(SAMPLER, sampler), (RATIO, "0.25")]), Ok(meant), "{sampler}");
        }
        assert_eq!(of(&[(SAMPLER, "traceidratio")]), Ok(Some((1, 1.0, false))));
    }

    #[test]
    fn a_ratio_must_be_between_0_and_1() {
        for wrong in ["2", "-1", "NaN", "half"] {
            assert!(of(&[(RATIO, wrong)]).is_err(), "{wrong}");
        }
        assert_eq!([0.0, 1.0, 0.001, 1e-30].map(one_in), [0, 1, 1000, u32::MAX]);
    }
}
