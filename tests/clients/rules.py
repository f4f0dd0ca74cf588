"""Imports a prometheus.yml with its rule files, and follows their alerts to two Alertmanagers.

python rules.py FLOTILLA 127.0.0.1:7101

A Prometheus evaluates the same templates. The test holds for Prometheus 2.42 and 3, and for Alertmanager 0.25.
"""

from __future__ import annotations

import base64
import json
import os
import subprocess
import sys
import time
from typing import Any
from urllib.parse import urlencode

from harness import Sandbox, fetch, free_port, installed, is_ok, request, security, wait_for

# Rules and targets make nodes send requests, so only an admin may change them.
ADMIN_TOKEN = os.environ.get("ADMIN_TOKEN")
PASSWORD = "p@ss:/word"
PASSWORD_BCRYPT = "$2y$04$sXlj1rdCidwo43s4jD7w7eUPxtpGob9dSOuxtysUS/2fnTUqNmcRS"
CREDENTIALS = {"Authorization": "Basic " + base64.b64encode(f"ann:{PASSWORD}".encode()).decode()}
# In the name of every series, so that the test can run again on the same cluster.
PREFIX = f"t{time.time_ns():x}_"

VALUES = ("0", "1", "-2.5", "1/3", "999.95", "1234567", "86461.5", "1e21", "0.00001234", "0/0", "1/0", "-1/0")
TEMPLATES = (
    "{{ $value }} {{ $labels }} {{ $externalLabels.site }}{{ $labels.none }} {{ .Labels.host | len }}",
    "{{ humanize $value }} {{ humanize1024 $value }} {{ $value | humanizePercentage }}",
    "{{ if lt $value 1e9 }}{{ humanizeDuration $value }}|{{ humanizeTimestamp $value }}{{ end }}",
    '{{ printf "%.2f|%8.3g|%-+12.1e|%v|%G|%010.1f|%d|%s" $value $value $value $value $value $value $value $value }}',
    '{{ printf "%q|%5.2s|%x|%03d|%#x|%c|%t|%T|%s" $labels.host "abc" "é" -7 255 65 true 1.0 $labels }}',
    '{{ printf "%d %s" 1 }} {{ printf "%[2]d" 1 2 }} {{ printf "" 1 "a" }} {{ print 1 2 "a" 3.0 }}{{ println 1 "b" }}',
    "{{ if gt $value 1.0 }}high{{ else if eq $value 0.0 1.0 }}whole{{ else }}low{{ end }} {{ ge $value 0.0 }}",
    "{{ range $name, $text := $labels -}}\n {{ $name }}={{ $text }},\n{{- end }} {{- /* a comment */ -}} .",
    '{{ with $labels.none }}a{{ else }}{{ or "" $labels.host | toUpper }}{{ end }} {{ and 1 0 }} {{ not $labels }}',
    '{{ $labels.host | stripPort }} {{ $labels.host | stripDomain }} {{ title "two words" }} {{ match "^d" "db" }}',
    '{{ reReplaceAll `(\\w+)-(\\d)` "${2}_$1" $labels.host }} {{ reReplaceAll "x*" "-" "éa" }}',
    '{{ slice $labels.host 1 3 }} {{ index $labels "host" | urlquery }} {{ html "<\'&\\">" }} {{ js "<\'=" }}',
    '{{ with query "vector(2)" }}{{ . | first | value }}{{ end }}{{ range query "vector(1) > 2" }}a{{ else }}b{{ end }}',
    '{{ define "t" }}[{{ .arg0 }}{{ .arg1 }}]{{ end }}{{ template "t" args 1 "a" }} {{ parseDuration "1h30m" }}',
    '{{ $t := toTime 1700000000.25 }}{{ $t }} {{ $t.Format "Mon Jan _2 2006 3:04:05.000PM -0700" }} {{ $t.Unix }}',
)


def template_rules() -> dict[str, Any]:
    series = (f'label_replace(vector({value}), "case", "{value}", "", "")' for value in VALUES)
    rule = {
        "alert": "Templates",
        "expr": f'label_replace({" or ".join(series)}, "host", "db-1.test:9100", "", "")',
        "for": "1w",
        "labels": {"short": "{{ $labels.host | stripPort }}", "host": ""},
        "annotations": {f"t{number}": template for number, template in enumerate(TEMPLATES)},
    }
    record = {"record": f"{PREFIX}one", "expr": "1"}
    return {"groups": [{"name": "templates", "limit": 50, "rules": [rule, record]}]}


def host_rules(*extra: dict[str, Any]) -> dict[str, Any]:
    """The alert reads what the rule before it has just recorded, so its value is always 0."""
    rules = [
        {"record": f"{PREFIX}busy", "expr": f"{PREFIX}load > 4"},
        {"record": f"{PREFIX}time", "expr": f"{PREFIX}busy * 0 + time()"},
        {"alert": "Busy", "expr": f"round(time() - {PREFIX}time, 0.1)", "annotations": {"summary": "{{ $value }}"}},
    ]
    return {"groups": [{"name": "hosts", "labels": {"team": "db"}, "rules": [*extra, *rules]}]}


class RuleTest:
    def __init__(self, sandbox: Sandbox, binary: str, node: str) -> None:
        self.sandbox, self.binary, self.node = sandbox, binary, node
        self.api = f"{security.scheme()}://{node}/v1/metrics"
        self.alertmanagers = [f"127.0.0.1:{free_port()}" for _ in range(2)]
        self.prometheus = f"127.0.0.1:{free_port()}"

    def write(self, name: str, content: object) -> None:
        """JSON is YAML."""
        (self.sandbox.folder / name).write_text(json.dumps(content))

    def command(self, *words: str, status: int = 0) -> str:
        line = [self.binary, "metrics", "--nodes", self.node, *words]
        login = {"FLOTILLA_TOKEN": ADMIN_TOKEN} if ADMIN_TOKEN and words[0] != "silence" else {}
        done = subprocess.run(
            line, env=os.environ | login, capture_output=True, text=True, cwd=self.sandbox.folder, check=False
        )
        assert done.returncode == status, f"{words}: {done.stdout}{done.stderr}"
        return done.stdout + done.stderr

    def import_config(self, *flags: str, status: int = 0) -> str:
        return self.command("import", "prometheus.yml", "--root", ".", *flags, status=status)

    def get(self, path: str, token: str | None = None) -> Any:
        return json.loads(fetch("GET", self.api + path, headers=security.bearer(token)))

    def set_load(self, **loads: int) -> None:
        lines = "".join(f'{PREFIX}load{{host="{host}"}} {load}\n' for host, load in loads.items())
        fetch("POST", f"{self.api}/import", lines.encode())

    def hosts_of(self, query: str) -> set[str]:
        result = self.get("/api/v1/query?" + urlencode({"query": query}))["data"]["result"]
        return {series["metric"]["host"] for series in result}

    def received(self, name: str, index: int = 0) -> dict[str, Any]:
        """An Alertmanager's active alerts, by host."""
        url = f"http://{self.alertmanagers[index]}/am/api/v2/alerts?filter=alertname%3D{name}"
        return {alert["labels"].get("host"): alert for alert in json.loads(fetch("GET", url, headers=CREDENTIALS))}

    def until_received(self, name: str, *hosts: str | None) -> None:
        for index in range(2):
            wait_for(f"{name} fires for {hosts}", lambda index=index: self.received(name, index).keys() == set(hosts))

    def start_alertmanager(self, index: int) -> None:
        address = self.alertmanagers[index]
        self.write("alertmanager.yml", {"route": {"receiver": "nobody"}, "receivers": [{"name": "nobody"}]})
        self.write("web.yml", {"basic_auth_users": {"ann": PASSWORD_BCRYPT}})
        flags = ["--config.file=alertmanager.yml", "--web.config.file=web.yml", "--cluster.listen-address="]
        flags += [f"--storage.path=am{index}", f"--web.listen-address={address}", "--web.route-prefix=/am"]
        self.sandbox.start(installed("prometheus-alertmanager"), *flags)
        self.sandbox.wait_until("Alertmanager is ready", lambda: self.is_alertmanager_ready(address))

    @staticmethod
    def is_alertmanager_ready(address: str) -> bool:
        try:
            return request("GET", f"http://{address}/am/-/ready", headers=CREDENTIALS)[0] == 200
        except OSError:
            return False

    def start(self) -> None:
        settings = {"evaluation_interval": "1s", "external_labels": {"site": "north", "replica": "1"}}
        alertmanagers = {
            "path_prefix": "/am",
            "basic_auth": {"username": "ann", "password": PASSWORD},
            "static_configs": [{"targets": self.alertmanagers}],
        }
        alerting = {
            "alertmanagers": [alertmanagers],
            "alert_relabel_configs": [{"action": "labeldrop", "regex": "replica"}],
        }
        job = {"job_name": f"{PREFIX}job", "static_configs": [{"targets": [self.prometheus]}]}
        config = {"global": settings, "rule_files": ["*.rules"], "alerting": alerting, "scrape_configs": [job]}
        self.write("prometheus.yml", {**config, "runtime": {"gogc": 50}})
        self.write("reference.yml", {"global": settings, "rule_files": ["templates.rules"]})
        self.write("templates.rules", template_rules())
        self.write("hosts.rules", host_rules())
        flags = ["--config.file=reference.yml", "--storage.tsdb.path=tsdb", f"--web.listen-address={self.prometheus}"]
        self.sandbox.start(installed("prometheus"), *flags)
        self.start_alertmanager(0)

    def check_first_import(self) -> None:
        preview = self.import_config("--dry-run")
        assert "rule file hosts.rules: would be created" in preview and "runtime is not applied" in preview, preview
        assert "nothing was changed" in self.import_config("--strict", status=1)
        assert self.get("/rule-files") == {"files": []}
        self.set_load(a=7, b=1)
        assert "rule file hosts.rules: created" in self.import_config("--external-url", "http://console.test")
        assert "rule file" not in self.import_config()
        shown = json.dumps([self.get(path) for path in ("/alerting", "/api/v1/alertmanagers")])
        assert "ann" not in shown and "%70" not in shown and self.alertmanagers[0] in shown, shown

    def check_alertmanagers(self) -> None:
        """One that is down delays no other, is reported, and catches up."""
        first = wait_for("the alert arrives", lambda: self.received("Busy"))["a"]
        assert first["labels"] == {"alertname": "Busy", "host": "a", "team": "db", "site": "north"}, first
        assert first["generatorURL"].startswith("http://console.test/graphs?q=round"), first
        assert first["annotations"] == {"summary": "0"}, first
        wait_for("the alert is renewed", lambda: self.received("Busy")["a"]["endsAt"] > first["endsAt"])
        wait_for(
            "the error is shown", lambda: self.alertmanagers[1] in str(self.get("/alerts").get("alertmanager_problems"))
        )
        self.start_alertmanager(1)
        self.until_received("Busy", "a")
        wait_for("the error has gone", lambda: "alertmanager_problems" not in self.get("/alerts"))
        assert self.hosts_of('ALERTS{alertname="Busy", alertstate="firing", team="db"}') == {"a"}

    def check_against_prometheus(self) -> None:
        def evaluated_group(api: str) -> Any:
            groups = json.loads(fetch("GET", f"{api}/api/v1/rules"))["data"]["groups"]
            done = (group for group in groups if all(rule["health"] == "ok" for rule in group["rules"]))
            return next((group for group in done if group["name"] == "templates"), None)

        self.sandbox.wait_until("Prometheus is ready", lambda: is_ok(f"http://{self.prometheus}/-/ready"))
        apis = (self.api, f"http://{self.prometheus}")
        ours, theirs = (wait_for("the templates are expanded", lambda api=api: evaluated_group(api)) for api in apis)
        assert ours.keys() == theirs.keys() and (ours["interval"], ours["limit"]) == (1, 50), ours
        for our_rule, their_rule in zip(ours["rules"], theirs["rules"], strict=True):
            assert our_rule.keys() >= their_rule.keys(), (our_rule, their_rule)
            for field in ("type", "name", "state", "duration", "annotations"):
                assert our_rule.get(field) == their_rule.get(field), (field, our_rule, their_rule)
        by_case = (sorted(it["rules"][0]["alerts"], key=lambda alert: alert["labels"]["case"]) for it in (ours, theirs))
        for our_alert, their_alert in zip(*by_case, strict=True):
            for name, text in their_alert["annotations"].items():
                assert our_alert["annotations"][name] == text, (our_alert["annotations"][name], text)
            assert {**our_alert, "activeAt": ""} == {**their_alert, "activeAt": ""}, (our_alert, their_alert)
        print(f"rules: {len(VALUES) * len(TEMPLATES)} expansions equal Prometheus'")

    def check_silences(self) -> None:
        """Of the alerts that begin under a silence, only the one that outlasts it is sent."""
        self.command("silence", "create", "alertname=Busy", "host=~b|c", "--duration=1h", "--id=disks")
        self.set_load(b=7, c=7, d=7)
        self.until_received("Busy", "a", "d")
        silenced = {alert["labels"]["host"] for alert in self.get("/alerts")["alerts"] if alert.get("silenced_by")}
        assert silenced == {"b", "c"}, silenced
        self.set_load(c=1, d=1)
        self.until_received("Busy", "a")
        self.command("silence", "delete", "disks")
        self.until_received("Busy", "a", "b")
        wait_for(
            "the series are stale", lambda: self.hosts_of(f'{PREFIX}busy or ALERTS{{alertname="Busy"}}') == {"a", "b"}
        )

    def check_later_imports(self) -> None:
        started = self.received("Busy")["a"]["startsAt"]
        self.write("hosts.rules", host_rules({"alert": "Typo", "expr": "rate("}))
        assert "hosts.rules: group hosts: rule Typo: expr: " in self.import_config(status=1)
        lingering = {"alert": "Lingers", "expr": f"{PREFIX}load > 8", "keep_firing_for": "1h"}
        self.write("hosts.rules", host_rules(lingering))
        (self.sandbox.folder / "templates.rules").unlink()
        output = self.import_config()
        assert "hosts.rules: changed" in output and "templates.rules: deleted" in output, output
        self.set_load(a=9)
        self.until_received("Lingers", "a")
        self.set_load(a=7)
        wait_for("the alert lingers", lambda: "keepFiringSince" in json.dumps(self.get("/api/v1/alerts")))
        self.write("hosts.rules", host_rules())
        self.import_config()
        self.until_received("Lingers")
        assert self.received("Busy")["a"]["startsAt"] == started

    def check_logs(self) -> None:
        """A rule file of Loki, and a standalone rule, which reaches the Alertmanagers too."""
        query = f'sum by (host) (count_over_time({{job="{PREFIX}"}} |= "panic" [10m]))'
        rules = [{"alert": "Panics", "expr": query}, {"record": f"{PREFIX}panics", "expr": query}]
        self.write("loki.yml", {"groups": [{"name": "logs", "interval": "1s", "rules": rules}]})
        self.command("import", "loki.yml", "--root", ".")
        self.command("alert", "create", "panics", query, "--language=logql", "--max=0", "--interval=1s")
        lines = {"a": "panic: no disk", "b": "all is well"}
        now = str(time.time_ns())
        streams = [{"stream": {"job": PREFIX, "host": host}, "values": [[now, line]]} for host, line in lines.items()]
        body, headers = json.dumps({"streams": streams}).encode(), {"Content-Type": "application/json"}
        fetch("POST", f"{security.scheme()}://{self.node}/v1/logs/loki/api/v1/push", body, headers)
        for name in ("Panics", "panics"):
            self.until_received(name, "a")
        wait_for(
            "the samples are stored",
            lambda: self.hosts_of(f'{PREFIX}panics and on (host) ALERTS{{alertname="panics"}}'),
        )
        self.command("alert", "delete", "panics")
        for name in ("loki.yml", "hosts.rules"):
            self.command("rule-file", "delete", name)
        for name in ("Panics", "panics", "Busy"):
            self.until_received(name)

    def check_nothing_is_left(self) -> None:
        self.write("prometheus.yml", {"global": {}})
        assert "nothing was changed" in self.import_config(status=1)
        assert f"target {PREFIX}job: deleted" in self.import_config("--external-url=", "--force")
        assert (self.get("/alerting"), self.get("/imports", ADMIN_TOKEN)) == ({"alertmanagers": []}, {"imports": {}})
        wait_for(
            "the series are stale",
            lambda: not self.hosts_of(f'{{__name__=~"ALERTS.*|{PREFIX}(busy|panics)", host!=""}}'),
        )


def main() -> None:
    with Sandbox() as sandbox:
        test = RuleTest(sandbox, *sys.argv[1:])
        test.start()
        test.check_first_import()
        test.check_alertmanagers()
        test.check_against_prometheus()
        test.check_silences()
        test.check_later_imports()
        test.check_logs()
        test.check_nothing_is_left()
    print("rules: passed")


if __name__ == "__main__":
    main()
