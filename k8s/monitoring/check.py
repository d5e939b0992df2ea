#!/usr/bin/env python3
"""Holds alerts and dashboards to what nodes really serve, and alerts to their tests.

Usage: check.py --write             renew prometheus-rule.yaml, the alerts as an object for Kubernetes
       check.py --queries           print the queries of the dashboards as rules, for `promtool check rules /dev/stdin`
       check.py --self-test         each check must find the fault planted for it
       check.py [METRICS...]        exit 1 and one line for each fault; METRICS: answers of GET /metrics of running nodes
"""
import copy
import json
import pathlib
import re
import sys

import yaml

HERE = pathlib.Path(__file__).resolve().parent
# Prometheus adds these to each series.
TARGET_LABELS = {"job", "instance"}
WORDS = {"and", "or", "unless", "offset", "bool", "by", "without", "ignoring", "on", "inf", "nan"}
GROUPING = re.compile(r"\b(?:by|without|ignoring|on|group_left|group_right)\s*\(([^)]*)\)")
SELECTOR = re.compile(r"([a-zA-Z_:][\w:]*)\s*\{([^}]*)\}")
MATCHER = re.compile(r'(\w+)\s*(=~|!~|!=|=)\s*"([^"]*)"')


def served(scrapes):
    """Metrics with their labels, and the values of each."""
    metrics = {"up": {}}
    for line in "\n".join(scrapes).splitlines():
        sample = re.match(r"([a-zA-Z_:][\w:]*)(?:\{(.*)\})? ", line)
        if sample and not line.startswith("#"):
            labels = metrics.setdefault(sample[1], {})
            for label, value in re.findall(r'(\w+)="((?:[^"\\]|\\.)*)"', sample[2] or ""):
                labels.setdefault(label, set()).add(value)
    return metrics


def uses(query):
    """The metrics of a query with their matchers, and the labels that it groups by."""
    grouping = {label.strip() for labels in GROUPING.findall(query) for label in labels.split(",") if label.strip()}
    matchers = [(name, MATCHER.findall(inside)) for name, inside in SELECTOR.findall(query)]
    rest = SELECTOR.sub(" ", GROUPING.sub(" ", query))
    rest = re.sub(r'"[^"]*"|\[[^\]]*\]|\b\d\w*', " ", rest)
    plain = [name for name, call in re.findall(r"([a-zA-Z_:][\w:]*)\s*(\()?", rest) if not call and name not in WORDS]
    return matchers + [(name, []) for name in plain], grouping


def query_faults(query, metrics, recorded):
    used, grouping = uses(query)
    known = set(TARGET_LABELS)
    for name, matchers in used:
        if name in recorded:
            known |= recorded[name]
            continue
        if name not in metrics:
            yield f"no node serves {name}"
            continue
        labels = metrics[name]
        known |= set(labels)
        for label, operator, value in matchers:
            if label in TARGET_LABELS or value.startswith("$"):
                continue
            if label not in labels:
                yield f"{name} has no label {label}"
                continue
            wanted = value.split("|") if operator in ("=~", "!~") else [value]
            yield from (f'{name} never has {label}="{one}"' for one in wanted if one not in labels[label])
    yield from (f"it groups by {label}, which none of its metrics has" for label in sorted(grouping - known))


def queries(dashboard):
    for variable in dashboard["templating"]["list"]:
        question = variable["query"]
        if isinstance(question, dict):
            yield f"variable {variable['name']}", re.match(r"label_values\((.*), *\w+\)$", question["query"])[1]
    for panel in dashboard["panels"]:
        for target in panel["targets"]:
            yield f"panel {panel['title']}", target["expr"]


def rules(alerts):
    return [rule for group in alerts["groups"] for rule in group["rules"]]


def alert_faults(alerts, tests):
    """Each alert has words that help, a case that fires and one that is quiet."""
    cases = [case for test in tests["tests"] for case in test["alert_rule_test"]]
    for rule in rules(alerts):
        if "alert" not in rule:
            continue
        name, notes = rule["alert"], rule.get("annotations", {})
        for note in ("summary", "action"):
            if not notes.get(note, "").strip() or "\n" in notes[note].strip():
                yield f"{name}: its annotation {note} must be one line"
        if rule.get("labels", {}).get("severity") not in ("warning", "critical"):
            yield f"{name}: its severity must be warning or critical"
        if "$labels.job" not in rule.get("labels", {}).get("namespace", ""):
            yield f"{name}: Alertmanager cannot route it: add the label `namespace: *kubernetes_namespace`"
        fires = {bool(case.get("exp_alerts")) for case in cases if case["alertname"] == name}
        yield from (f"{name}: alerts-test.yaml has no case that {what}"
                    for case, what in ((True, "fires"), (False, "is quiet")) if case not in fires)


def metric_faults(alerts, dashboards, metrics):
    recorded = {rule["record"]: uses(rule["expr"])[1] for rule in rules(alerts) if "record" in rule}
    for rule in rules(alerts):
        name = rule.get("alert") or rule["record"]
        yield from (f"{name}: {fault}" for fault in query_faults(rule["expr"], metrics, recorded))
    for file, dashboard in dashboards.items():
        for place, query in queries(dashboard):
            yield from (f"{file}: {place}: {fault}" for fault in query_faults(query, metrics, {}))


def as_object(text):
    """The alerts as the Prometheus operator reads them."""
    head = """\
# Made from alerts.yaml by `python3 k8s/monitoring/check.py --write`: change that file.
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: meshwork
  labels:
    app.kubernetes.io/name: meshwork
spec:
"""
    lines = text[text.index("groups:"):].splitlines()
    return head + "".join(f"  {line}".rstrip() + "\n" for line in lines)


def as_rules(dashboards):
    """For promtool, with values in place of Grafana's variables."""
    made = []
    for dashboard in dashboards.values():
        for place, query in queries(dashboard):
            if place.startswith("panel"):
                expression = query.replace("$__rate_interval", "5m")
                made.append({"record": f"panel:{len(made)}", "expr": expression})
    return yaml.safe_dump({"groups": [{"name": "panels", "rules": made}]})


def self_test(alerts, tests, dashboards):
    errors = [f'meshwork_namespace_errors_total{{kind="{kind}"}} 0' for kind in ("invalid", "timeout")]
    metrics = served(['meshwork_ready 1\nmeshwork_partitions{state="missing"} 0', *errors])
    good = 'sum by (job, state) (meshwork_partitions{state="missing"}) > 0 and on (job) meshwork_ready == 1'
    assert list(query_faults(good, metrics, {})) == [], list(query_faults(good, metrics, {}))
    assert list(query_faults('rate(meshwork_namespace_errors_total{kind=~"timeout|invalid"}[5m])', metrics, {})) == []
    bad = [
        "meshwork_raedy == 0",
        "rate(meshwork_reday[5m])",
        'meshwork_partitions{state="gone"}',
        'meshwork_partitions{stat="missing"}',
        "sum by (peer) (meshwork_ready)",
        'meshwork_namespace_errors_total{kind="tiemout"}',
    ]
    for query in bad:
        assert list(query_faults(query, metrics, {})), f"nothing found wrong with {query}"
    assert list(alert_faults(alerts, tests)) == [], list(alert_faults(alerts, tests))
    at = next(i for i, rule in enumerate(alerts["groups"][-1]["rules"]) if "alert" in rule)
    planted = [("alert", "Other"), ("annotations", {"summary": "one line"}), ("annotations", {"summary": "a", "action": "b\nc"}),
               ("labels", {"namespace": "{{ $labels.job }}"}), ("labels", {"severity": "warning"})]
    for key, value in planted:
        broken = copy.deepcopy(alerts)
        broken["groups"][-1]["rules"][at][key] = value
        assert list(alert_faults(broken, tests)), f"nothing found wrong with {key} = {value}"
    assert list(metric_faults(alerts, dashboards, metrics)), "nothing found wrong with a node that serves next to nothing"
    print(f"k8s: monitoring/check.py: each of {len(bad) + len(planted) + 1} planted faults is found")


def main(arguments):
    text, made = (HERE / "alerts.yaml").read_text(), HERE / "prometheus-rule.yaml"
    alerts, tests = yaml.safe_load(text), yaml.safe_load((HERE / "alerts-test.yaml").read_text())
    dashboards = {path.name: json.loads(path.read_text()) for path in sorted((HERE / "dashboards").glob("*.json"))}
    if arguments == ["--write"]:
        made.write_text(as_object(text))
        return 0
    if arguments == ["--queries"]:
        print(as_rules(dashboards))
        return 0
    if arguments == ["--self-test"]:
        self_test(alerts, tests, dashboards)
        return 0
    faults = list(alert_faults(alerts, tests))
    if made.read_text() != as_object(text):
        faults.append("prometheus-rule.yaml is not made from alerts.yaml: run `python3 k8s/monitoring/check.py --write`")
    if arguments:
        metrics = served([pathlib.Path(path).read_text() for path in arguments])
        faults += metric_faults(alerts, dashboards, metrics)
    for fault in faults:
        print(f"k8s: monitoring: {fault}", file=sys.stderr)
    if not faults:
        count = sum("alert" in rule for rule in rules(alerts))
        panels = sum(len(dashboard["panels"]) for dashboard in dashboards.values())
        extent = "nodes serve all that they ask for" if arguments else "no metrics given to compare them with"
        print(f"k8s: monitoring: {count} alerts, {panels} panels: {extent}")
    return int(bool(faults))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
