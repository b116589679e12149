package deploy_test

import (
	"cmp"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/prometheus/common/model"
	"go.yaml.in/yaml/v3"

	"tidemark/internal/status/condition"
)

const (
	alertsFile = "prometheus/alerts.yml"
	// generatedMark begins the part of the file that is generated.
	generatedMark = "      # The rest is generated from internal/status/condition: go test ./deploy -run TestAlertRules -update\n"
)

type alertRule struct {
	Alert, Expr string
	For         model.Duration
	Labels      struct{ Severity condition.Severity }
}

// isOfAHost reports whether a rule's alerts name the node that they come from, so that they can be traced to a site.
func (r alertRule) isOfAHost() bool {
	return r.Alert != "" && !regexp.MustCompile(`\b(by|without) \(|tidemark_gateway_`).MatchString(r.Expr)
}

// writtenRules returns the part of the file that is written by hand, and its rules by name.
func writtenRules(t *testing.T) (string, map[string]alertRule) {
	t.Helper()
	text, err := os.ReadFile(alertsFile)
	if err != nil {
		t.Fatal(err)
	}
	written, _, _ := strings.Cut(string(text), generatedMark)
	var file struct{ Groups []struct{ Rules []alertRule } }
	if err := yaml.Unmarshal([]byte(written), &file); err != nil || len(file.Groups) != 1 {
		t.Fatalf("the rules must be one group, because they depend on their order: %v", err)
	}
	byHand := map[string]alertRule{}
	for _, r := range file.Groups[0].Rules {
		byHand[r.Alert] = r
	}
	return written, byHand
}

// demandGenerated compares a file with what is generated for it, or writes it.
func demandGenerated(t *testing.T, file, want string) {
	t.Helper()
	if *update {
		if err := os.WriteFile(file, []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
	} else if text, err := os.ReadFile(file); err != nil || string(text) != want {
		t.Errorf("%s does not match the list of conditions (%v): go test ./deploy -run TestAlertRules -update", file, err)
	}
}

// Every condition has a rule, and no rule reports something that is not a condition.
func TestAlertRules(t *testing.T) {
	written, byHand := writtenRules(t)
	for alert := range byHand {
		if !slices.ContainsFunc(condition.All(), func(c condition.Condition) bool { return c.Alert == alert || slices.Contains(c.Overlaps, alert) }) {
			t.Errorf("rule %s reports no condition", alert)
		}
	}
	want := written + generatedMark
	for _, c := range condition.All() {
		r, exists := byHand[c.Alert]
		switch {
		case exists && r.For != model.Duration(c.For):
			t.Errorf("rule %s waits %v, and its condition %v", r.Alert, r.For, c.For)
		case slices.ContainsFunc(c.Overlaps, func(alert string) bool { return !byHand[alert].isOfAHost() }):
			t.Errorf("condition %s overlaps an alert that is not a host's", c.Name)
		case c.From == condition.Scrapes && r.Labels.Severity != c.Rank.Severity():
			t.Errorf("condition %s needs a rule %s of severity %s", c.Name, c.Alert, c.Rank.Severity())
		case c.From != condition.Scrapes:
			want += ruleOf(c, r)
		}
	}
	demandGenerated(t, alertsFile, want)
}

// hostAlerts selects the alerts of some rules, each with the site of its node. It keeps them for a minute, because the
// monitor learns later than a host that a problem is over.
func hostAlerts(names ...string) string {
	return fmt.Sprintf("last_over_time(ALERTS{alertname=~%q}[1m])\n              * on (job, instance) group_left (site) tidemark_node_info", strings.Join(names, "|"))
}

// ruleOf returns a condition's rule. namesake is the hand-written rule with the same alert, or zero. The rule yields only
// to the alerts of its own site's hosts: where that cannot be told, two alerts are better than none.
func ruleOf(c condition.Condition, namesake alertRule) string {
	const unless = "\n          unless on (job, site, directory) "
	expression := fmt.Sprintf(`max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition=%q})`, c.Name)
	overlaps := c.Overlaps
	if namesake.isOfAHost() {
		overlaps = append([]string{c.Alert}, overlaps...)
		expression += unless + "group by (job, site) (\n            " + hostAlerts(c.Alert) + ")" // for a subject that is not a directory
	}
	if len(overlaps) > 0 {
		expression += unless + "(\n            " + hostAlerts(overlaps...) + ")"
	}
	severity := cmp.Or(namesake.Labels.Severity, c.Rank.Severity()) // alerts are routed by severity, so one name keeps one
	rule := fmt.Sprintf("      - alert: %s\n        expr: |-\n          %s\n", c.Alert, expression)
	if c.For > 0 {
		rule += fmt.Sprintf("        for: %v\n", model.Duration(c.For))
	}
	return rule + fmt.Sprintf(`        labels: { severity: %s, condition: %s }
        annotations:
          summary: %q
          description: %q
          runbook: docs/operate/monitoring.md#alerts
`, severity, c.Name, "{{ $labels.subject }} at {{ $labels.site }}: "+c.Summary, c.Do)
}
