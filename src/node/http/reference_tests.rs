//! Generates `docs/reference/metrics.md`, and checks that a scrape shows only metrics of that page.

use super::metric_table::{ALL, Metric, MetricType};
use crate::telemetry::request_stats::{BOUNDS, KINDS, NAMESPACES_MAX};
use crate::tests::reference::{check_page, paragraph};
use std::collections::BTreeSet;

const INTRODUCTION: &str = "\
Each node serves its own metrics in the Prometheus text format at `/metrics`, on the address of `http.listen`:

```sh
curl http://127.0.0.1:7480/metrics
```

After `meshwork init`, a scraper needs a token with the right `read`, or a certificate. On another machine it always
needs one, and TLS. Counters start at 0 when
the node starts. Most values are sums over the node's shards, which publish them twice a second. Labels never contain
keys. [Monitoring](../operate/monitoring.md) says which metrics to watch.
";

fn quoted(names: &[&str]) -> String {
    names.iter().map(|name| format!("`{name}`")).collect::<Vec<_>>().join(", ")
}

/// The text between a section's heading and its table.
fn preface(section: &str) -> Option<String> {
    Some(match section {
        "Namespaces" => {
            let buckets: Vec<String> = BOUNDS.iter().map(|micros| (f64::from(*micros) / 1e6).to_string()).collect();
            format!(
                "The first {NAMESPACES_MAX} namespaces have their own series. Requests to all others are summed under \
                 an empty `namespace` label. A series of requests appears with its first request. The buckets of the \
                 histogram end at {} seconds. The `kind` of an error is one of {}.",
                buckets.join(", "),
                quoted(&KINDS)
            )
        }
        "Disk" => "These metrics appear only on a node with `node.data_dir`.".to_owned(),
        "Regions" => "These metrics have one series for each region that was added.".to_owned(),
        "Process" => "A metric that is read from `/proc` appears only on Linux.".to_owned(),
        _ => return None,
    })
}

#[test]
fn the_metrics_reference_is_current() {
    let mut page = INTRODUCTION.to_owned();
    for metrics in ALL.chunk_by(|one, next| one.section == next.section) {
        page += &format!("\n## {}\n\n", metrics[0].section);
        if let Some(preface) = preface(metrics[0].section) {
            page += &format!("{}\n", paragraph(&preface));
        }
        page += "| Metric | Type | Labels | Meaning |\n|---|---|---|---|\n";
        for Metric { name, kind, labels, help, notes, .. } in metrics {
            page += &format!("| `{name}` | {} | {} | {help}{notes} |\n", kind.name(), quoted(labels));
        }
    }
    check_page("metrics.md", "Metrics", "src/node/http/metric_table.rs", &page);
}

#[test]
fn no_metric_is_listed_twice() {
    assert_eq!(ALL.iter().map(|metric| metric.name).collect::<BTreeSet<_>>().len(), ALL.len());
}

/// Panics unless the table has the name and the labels of every sample in `scrape`.
pub(crate) fn assert_documented(scrape: &str) {
    for line in scrape.lines().filter(|line| !line.starts_with('#')) {
        let Some((series, _value)) = line.rsplit_once(' ') else { continue };
        let (name, labels) = series.split_once('{').unwrap_or((series, ""));
        let is_named = |metric: &&Metric| {
            metric.name == name || metric.kind == MetricType::Histogram && name.starts_with(metric.name)
        };
        let metric = ALL.iter().find(is_named).unwrap_or_else(|| panic!("add a row to `metric_table` for: {line}"));
        let labels = labels.split(',').filter_map(|label| Some(label.split_once('=')?.0));
        assert_eq!(labels.filter(|label| *label != "le").collect::<Vec<_>>(), metric.labels, "{line}");
    }
}
