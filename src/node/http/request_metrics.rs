//! Renders the per-namespace metrics: latency histograms, lookups, memory, evictions and errors.
//!
//! They bypass the recorder of the other metrics, which accepts only single observations and not finished buckets.
//!
//! Error and lookup counters start at 0, because `rate()` misses the increase with which a series appears.

use super::metric_table as table;
use crate::telemetry::request_stats::{BOUNDS, KINDS, NamespaceStats, OPS};
use std::fmt::Write;

/// Appends the per-namespace metrics to a scrape.
pub(super) fn write(namespace_stats: &[NamespaceStats], text: &mut String) {
    // The sum of all other namespaces has an empty label. No namespace has an empty name.
    let name = |space: &NamespaceStats| escaped(space.namespace.as_ref().map_or("", |(_, name)| name));
    let mut line = |words: std::fmt::Arguments<'_>| text.write_fmt(format_args!("{words}\n")).expect("memory takes it");

    line(format_args!("{}", table::REQUEST_DURATION_SECONDS.header()));
    for space in namespace_stats {
        for (op, durations) in OPS.iter().zip(&space.durations) {
            let count: u64 = durations.classes.iter().sum();
            if count == 0 {
                continue;
            }
            let labels = format!("namespace=\"{}\",op=\"{op}\"", name(space));
            let mut below = 0;
            for (bound, class) in BOUNDS.iter().zip(durations.classes) {
                below += class;
                let bound = f64::from(*bound) / 1e6;
                line(format_args!("meshwork_request_duration_seconds_bucket{{{labels},le=\"{bound}\"}} {below}"));
            }
            line(format_args!("meshwork_request_duration_seconds_bucket{{{labels},le=\"+Inf\"}} {count}"));
            let total = durations.total.as_secs_f64();
            line(format_args!("meshwork_request_duration_seconds_sum{{{labels}}} {total}"));
            line(format_args!("meshwork_request_duration_seconds_count{{{labels}}} {count}"));
        }
    }

    line(format_args!("{}", table::NAMESPACE_LOOKUPS.header()));
    for space in namespace_stats {
        for (result, count) in [("hit", space.hits), ("miss", space.misses)] {
            let name = name(space);
            line(format_args!("meshwork_namespace_lookups_total{{namespace=\"{name}\",result=\"{result}\"}} {count}"));
        }
    }

    line(format_args!("{}", table::NAMESPACE_MEMORY_BYTES.header()));
    for space in namespace_stats.iter().filter(|space| space.namespace.is_some()) {
        line(format_args!("meshwork_namespace_memory_bytes{{namespace=\"{}\"}} {}", name(space), space.memory));
    }

    line(format_args!("{}", table::NAMESPACE_EVICTIONS.header()));
    for space in namespace_stats.iter().filter(|space| space.namespace.is_some()) {
        line(format_args!("meshwork_namespace_evictions_total{{namespace=\"{}\"}} {}", name(space), space.evictions));
    }

    line(format_args!("{}", table::NAMESPACE_ERRORS.header()));
    for space in namespace_stats {
        for (kind, count) in KINDS.iter().zip(space.errors) {
            let name = name(space);
            line(format_args!("meshwork_namespace_errors_total{{namespace=\"{name}\",kind=\"{kind}\"}} {count}"));
        }
    }
}

/// Escapes a label value.
fn escaped(name: &str) -> String {
    name.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use meshwork_core::id::NamespaceId;

    #[test]
    fn buckets_add_up_and_names_cannot_leave_their_label() {
        let mut space = NamespaceStats { hits: 2, ..NamespaceStats::default() };
        space.namespace = Some((NamespaceId(1), "a\"b\\".to_owned()));
        (space.durations[0].classes[0], space.durations[0].classes[BOUNDS.len()]) = (3, 1);
        space.errors[1] = 5;
        let mut text = String::new();
        write(&[NamespaceStats::default(), space], &mut text);
        crate::http::assert_documented(&text);
        let samples: Vec<&str> = text.lines().filter(|line| !line.starts_with('#')).collect();
        let labels = r#"namespace="a\"b\\",op="get""#;
        assert_eq!(samples[0], format!("meshwork_request_duration_seconds_bucket{{{labels},le=\"0.00005\"}} 3"));
        assert_eq!(
            samples[BOUNDS.len()],
            format!("meshwork_request_duration_seconds_bucket{{{labels},le=\"+Inf\"}} 4")
        );
        assert!(text.contains(r#"meshwork_namespace_lookups_total{namespace="a\"b\\",result="hit"} 2"#), "{text}");
        assert!(text.contains(r#"kind="overloaded"} 5"#), "{text}");
        assert!(text.contains(r#"meshwork_namespace_errors_total{namespace="",kind="timeout"} 0"#), "{text}");
        assert!(!text.contains(r#"namespace="",op="#), "an unused histogram has no series: {text}");
    }
}
