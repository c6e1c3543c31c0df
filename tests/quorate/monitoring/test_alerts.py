"""The alert rules and the Grafana board in `deploy/monitoring/` are valid, and each rule fires when it should."""

import json
import re
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest
import yaml

from quorate.metrics import COUNTERS, GAUGES, PER_JOB, PER_POOL, PER_SINGLETON, POOL_COUNTERS

ROOT = Path(__file__).parents[3]
ALERTS = ROOT / "deploy" / "monitoring" / "alerts.yaml"
RULES = {rule["alert"]: rule for rule in yaml.safe_load(ALERTS.read_text())["groups"][0]["rules"]}
BOARD = (ALERTS.parent / "grafana.json").read_text()
METRICS = {
    f"quorate_{name}"
    for name in (
        *GAUGES,
        *PER_SINGLETON,
        *PER_JOB,
        *PER_POOL,
        *(f"{name}_total" for name in COUNTERS | POOL_COUNTERS),
    )
}

needs_promtool = pytest.mark.skipif(
    shutil.which("promtool") is None, reason="promtool is not installed: it comes with Prometheus"
)

OTHER_UP = 'up{job="quorate", instance="b:9102"}'  # of a second node
OTHER_CLUSTER_UP = 'up{job="quorate-other", instance="c:9102"}'
VANISHES = "1x30 stale"
# The values of a node in each minute of an hour, in promtool's notation: "1x60" is constant, "0+1x60" rises.
HEALTHY = {
    "up": "1x60",
    OTHER_UP: "1x60",
    "quorate_responsive": "1x60",
    "quorate_live": "1x60",
    "quorate_ready": "1x60",
    "quorate_draining": "0x60",
    "quorate_session_left_seconds": "2.5x60",
    "quorate_session_losses_total": "0x60",
    "quorate_singletons_unowned": "0x60",
    "quorate_singletons_failing": "0x60",
    "quorate_ownership_changes_total": "7x60",
    "quorate_store_term": "3x60",
    "quorate_job_late_seconds": "0x60",
    "quorate_job_failed": "0x60",
    "quorate_oldest_unsaved_seconds": "4x60",
    "quorate_save_overdue_seconds": "0x60",
    "quorate_pool_failing": "0x60",
    "quorate_replica_running": "1x60",
    "quorate_loop_delay_seconds": "0.01x60",
    "quorate_log_fsync_p99_seconds": "0.01x60",
    "quorate_mailboxes_over_limit": "0x60",
    "quorate_disk_free_bytes": "1e9x60",
    "quorate_snapshot_bytes": "1e6x60",
    "quorate_clock_skew_seconds": "0.1x60",
}
CUT_OFF = {"quorate_ready": "0x60", "quorate_session_left_seconds": "0x60"}
FAILOVER = {
    "up": "1x56 0 0 1 1",
    "quorate_ready": "1x58 0 1",
    "quorate_session_left_seconds": "2x58 0 2",
    "quorate_session_losses_total": "0x58 1 1",
    "quorate_singletons_unowned": "0x58 500 0",
    "quorate_ownership_changes_total": "0x58 500 900",
    "quorate_store_term": "3x58 4 4",
    "quorate_trouble": "_x57 1 1 stale",
    "quorate_job_late_seconds": "0x58 70 0",
    "quorate_save_overdue_seconds": "0x58 70 0",
    "quorate_replica_running": "1x56 0 0 1 1",
    "quorate_loop_delay_seconds": "0x58 4 0",
}
NO_DISK = {"quorate_disk_free_bytes": "_x60"}
GONE = {
    "quorate_responsive": VANISHES,
    "quorate_ready": "1x28 0 0 stale",
    "quorate_states_parked": "0x28 2 2 stale",
}
# What differs from `HEALTHY`, and all alerts that fire after the hour.
CASES: list[tuple[dict[str, str], list[str]]] = [
    ({}, []),
    (FAILOVER, []),
    (CUT_OFF, ["NoQuorum", "NodeNotReady"]),
    ({"quorate_ready": "0x60", "quorate_singletons_unowned": "2x60"}, ["NodeNotReady"]),  # its copy is old
    ({"quorate_singletons_unowned": "2x60"}, ["SingletonsUnowned"]),
    ({"quorate_singletons_failing": "2x60"}, ["SingletonsFailing"]),
    ({"quorate_job_late_seconds": "0+60x60"}, ["JobLate"]),
    ({"quorate_job_failed": "1x60"}, ["JobFailed"]),
    ({"quorate_trouble": "1x60"}, ["KeepsFailing"]),
    (
        {"quorate_oldest_unsaved_seconds": "5+60x60", "quorate_save_overdue_seconds": "0+60x60"},
        ["SavesOverdue"],
    ),
    ({"quorate_oldest_unsaved_seconds": "0+60x9 " * 7}, []),  # copy_every_s = 600
    ({"quorate_states_dropped_total": "0x50 1x9"}, ["StateDropped"]),
    ({"quorate_states_dropped_total": "3x60"}, []),
    ({"quorate_states_dropped_lately": "_x50 1x9"}, ["StateDropped"]),  # before the first scrape
    (
        {"quorate_states_dropped_lately": "0x50 1x9", "quorate_states_dropped_total": "0x50 1x9"},
        ["StateDropped"],
    ),
    ({'quorate_states_dropped_lately{job="quorate", reason="exit"}': "1x60"}, []),
    (GONE | NO_DISK, ["ParkedStatesGone"]),
    (GONE, []),
    (GONE | NO_DISK | {"quorate_states_parked": "0x28 2 0 stale"}, []),
    (GONE | NO_DISK | {"quorate_ready": VANISHES}, []),  # it could save them as it stopped
    ({"quorate_pool_failing": "1x60"}, ["PoolFailing"]),
    ({"quorate_pool_failing": "1 0 0 0 " * 16}, ["PoolFailing"]),  # its calls are rare
    ({"quorate_pool_failing": "0x30 1 1 0x27"}, []),
    ({"quorate_live": "0x60"}, ["NodeFailed"]),
    ({"quorate_responsive": "0x60"}, ["LoopBlocked"]),
    ({"up": "0x60"}, ["NodeDown"]),
    ({"up": "0x60", OTHER_UP: "0x60", OTHER_CLUSTER_UP: "1x60"}, ["AllNodesDown", "NodeDown", "NodeDown"]),
    ({"up": VANISHES}, []),
    ({"up": VANISHES, OTHER_UP: VANISHES, OTHER_CLUSTER_UP: "1x60"}, ["AllNodesDown"]),
    ({"up": "_x60", OTHER_UP: "_x60"}, ["AllNodesDown"]),
    ({"quorate_replica_running": "0x60"}, ["ReplicaDown"]),
    ({"quorate_ownership_changes_total": "0+1x60"}, ["SingletonsKeepMoving"]),
    ({"quorate_session_losses_total": "0x57 1 2 3"}, ["SessionsLost"]),
    ({"quorate_session_resumptions_total": "0x57 1 2 3"}, ["KeepsWaiting"]),
    ({"quorate_session_resumptions_total": "0x50 1x9"}, []),  # one outage
    ({"quorate_store_term": "3+1x60"}, ["FrequentElections"]),
    ({"quorate_loop_delay_seconds": "0 0.4 " * 31}, ["LoopSlow"]),
    ({"quorate_log_fsync_p99_seconds": "0.3x60"}, ["DiskSlow"]),
    ({"quorate_mailboxes_over_limit": "1x60"}, ["MailboxOverLimit"]),
    ({"quorate_calls_refused_total": "0+50x60"}, ["CallsRefused"]),
    ({"quorate_calls_refused_total": "0x30 900x29"}, []),  # one burst
    ({"quorate_snapshot_bytes": "3e8x60"}, ["DiskAlmostFull"]),
    ({"quorate_ready": "0x60", "quorate_draining": "1x60"}, ["StillDraining"]),
    ({"quorate_clock_skew_seconds": "-3x60"}, ["ClockSkew"]),
]


def promtool(command: str, content: Any, folder: Path) -> None:
    (folder / "rules.json").write_text(json.dumps(content))
    arguments = ["promtool", command, "rules", str(folder / "rules.json")]
    ran = subprocess.run(arguments, capture_output=True, text=True, check=False)
    assert ran.returncode == 0, ran.stdout + ran.stderr


@pytest.mark.long
@pytest.mark.nightly
@needs_promtool
def test_each_rule_fires_for_its_symptom_alone_and_none_for_a_failover(tmp_path: Path) -> None:
    assert {f"Quorate{alert}" for _, alerts in CASES for alert in alerts} == {*RULES}
    labels = '{job="quorate", instance="a:9102", node="a"}'
    tests = [
        {
            "name": str(changes),
            "interval": "1m",
            "input_series": [
                {"series": metric if "{" in metric else metric + labels, "values": values.strip()}
                for metric, values in (HEALTHY | changes).items()
            ],
            "promql_expr_test": [
                {
                    "expr": 'count by (alertname) (max_over_time(ALERTS{alertstate="firing"}[1h]))',
                    "eval_time": "60m",
                    "exp_samples": [
                        {"labels": f'{{alertname="Quorate{one}"}}', "value": alerts.count(one)}
                        for one in set(alerts)
                    ],
                }
            ],
        }
        for changes, alerts in CASES
    ]
    promtool("test", {"rule_files": [str(ALERTS)], "evaluation_interval": "1m", "tests": tests}, tmp_path)


@pytest.mark.long
@needs_promtool
def test_the_alert_of_a_trouble_has_its_last_error_and_its_cure(tmp_path: Path) -> None:
    node, what = 'job="quorate", instance="a:9102", node="a"', "Cart.pay keeps raising an error"
    trouble = f'quorate_trouble{{{node}, kind="crash", what="{what}", cure="Fix it.", error="%s"}}'
    series = {
        f"quorate_ready{{{node}}}": "1x9",
        trouble % "KeyError": "1x3 stale",
        trouble % "OSError": "_x4 1x5",
    }
    alert = {
        "exp_labels": {"job": "quorate", "kind": "crash", "what": what, "severity": "warning"},
        "exp_annotations": {
            "summary": f"In quorate, {what}.",
            "description": "Last error: OSError. Fix it.",
            "runbook": "docs/troubleshooting.md#something-keeps-failing",
        },
    }
    test = {
        "interval": "1m",
        "input_series": [{"series": name, "values": values} for name, values in series.items()],
        "alert_rule_test": [{"eval_time": "6m", "alertname": "QuorateKeepsFailing", "exp_alerts": [alert]}],
    }
    promtool("test", {"rule_files": [str(ALERTS)], "evaluation_interval": "1m", "tests": [test]}, tmp_path)


@pytest.mark.long
@needs_promtool
def test_the_rules_and_the_queries_of_the_board_parse(tmp_path: Path) -> None:
    queries = [target["expr"] for panel in json.loads(BOARD)["panels"] for target in panel["targets"]]
    board = [
        {"record": f"query{number}", "expr": query.replace("$__rate_interval", "1m")}
        for number, query in enumerate(queries)
    ]
    promtool("check", {"groups": [{"name": "all", "rules": [*RULES.values(), *board]}]}, tmp_path)


def test_the_death_of_all_nodes_is_critical() -> None:
    assert RULES["QuorateAllNodesDown"]["labels"] == {"severity": "critical"}


def test_the_rules_and_the_board_use_only_metrics_that_exist() -> None:
    assert {*re.findall(r"quorate_\w+", ALERTS.read_text() + BOARD)} <= METRICS


def test_the_page_names_exactly_the_metrics_that_exist() -> None:
    page = (ROOT / "docs" / "metrics.md").read_text()
    assert {*re.findall(r"`(quorate_\w+)`", page)} == METRICS


def test_each_rule_points_to_a_section_that_names_it() -> None:
    sections = re.findall(
        r"^## (.*)\n((?:(?!## ).*\n)*)", (ROOT / "docs" / "troubleshooting.md").read_text(), re.MULTILINE
    )
    texts = {f"docs/troubleshooting.md#{title.lower().replace(' ', '-')}": text for title, text in sections}
    assert [name for name, rule in RULES.items() if name not in texts[rule["annotations"]["runbook"]]] == []
