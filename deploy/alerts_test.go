package deploy_test

import (
	"fmt"
	"os"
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
	Alert  string
	For    model.Duration
	Labels struct{ Severity condition.Severity }
}

// Every condition has a rule, and no rule reports something that is not a condition.
func TestAlertRules(t *testing.T) {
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
		if !slices.ContainsFunc(condition.All(), func(c condition.Condition) bool { return c.Alert == r.Alert || slices.Contains(c.Overlaps, r.Alert) }) {
			t.Errorf("rule %s reports no condition", r.Alert)
		}
	}
	want := written + generatedMark
	for _, c := range condition.All() {
		r, exists := byHand[c.Alert]
		switch {
		case exists && r.For != model.Duration(c.For):
			t.Errorf("rule %s waits %v, and its condition %v", r.Alert, r.For, c.For)
		case c.From == condition.Scrapes && r.Labels.Severity != c.Rank.Severity():
			t.Errorf("condition %s needs a rule %s of severity %s", c.Name, c.Alert, c.Rank.Severity())
		case c.From != condition.Scrapes && exists: // alerts are routed by severity, so one name keeps one
			want += ruleOf(c, r.Labels.Severity, append([]string{c.Alert}, c.Overlaps...))
		case c.From != condition.Scrapes:
			want += ruleOf(c, c.Rank.Severity(), c.Overlaps)
		}
	}
	if *update {
		if err := os.WriteFile(alertsFile, []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
	} else if string(text) != want {
		t.Errorf("%s does not match the list of conditions: go test ./deploy -run TestAlertRules -update", alertsFile)
	}
}

// ruleOf returns a condition's rule. It yields to the alerts in overlaps, and for a minute after them, because the
// monitor learns later than a host that a problem is over.
func ruleOf(c condition.Condition, severity condition.Severity, overlaps []string) string {
	expression := fmt.Sprintf(`max by (job, site, condition, subject, pool, directory) (tidemark_condition{condition=%q})`, c.Name)
	if len(overlaps) > 0 {
		others := fmt.Sprintf(`last_over_time(ALERTS{alertname=~%q,condition!=%q}[1m])`, strings.Join(overlaps, "|"), c.Name)
		if c.From == condition.Map { // those alerts name no directory
			expression += "\n          unless on () " + others
		} else { // the count matches the subjects that are not a directory
			expression += "\n          unless on (directory) (" + others + "\n            or count(" + others + "))"
		}
	}
	rule := fmt.Sprintf("      - alert: %s\n        expr: |-\n          %s\n", c.Alert, expression)
	if c.For > 0 {
		rule += fmt.Sprintf("        for: %v\n", model.Duration(c.For))
	}
	return rule + fmt.Sprintf(`        labels: { severity: %s, condition: %s }
        annotations:
          summary: %q
          description: %q
          runbook: docs/MONITORING.md#alerts
`, severity, c.Name, "{{ $labels.subject }} at {{ $labels.site }}: "+c.Summary, c.Do)
}
