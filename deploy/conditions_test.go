package deploy_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/prometheus/common/model"

	"tidemark/internal/status/condition"
)

const (
	conditionsPage = "../docs/reference/conditions.md"
	conditionsHead = `# Conditions

<!-- Generated from internal/status/condition: go test ./deploy -run TestAlertRules -update -->

This page lists everything that can need your attention. [Monitoring](../operate/monitoring.md) explains where a condition
shows, and what its severity means. The column "Alert" names its Prometheus alert, and how long the condition must last
before the alert fires. An alert has the severity of its condition, unless the column names another.

## Conditions that the site reports

The status, the dashboard, the metrics and the events all show these. The status also prints the exact command that helps.

| Condition | Severity | Alert | Meaning | What to do |
| --- | --- | --- | --- | --- |
`
	scrapesHead = `
## Conditions that only Prometheus finds

Prometheus finds these when it scrapes a gateway, or fails to scrape a process. Where a site can notice the same cause,
it reports one of the conditions in the last column.

| Condition | Severity | Alert | Meaning | What to do | The site reports |
| --- | --- | --- | --- | --- | --- |
`
)

func TestAlertRulesAreInTheManual(t *testing.T) {
	_, byHand := writtenRules(t)
	ofSite, ofScrapes := conditionsHead, scrapesHead
	for _, c := range condition.All() {
		alert := "`" + c.Alert + "`"
		if c.For > 0 {
			alert += fmt.Sprint(" after ", model.Duration(c.For))
		}
		if r, exists := byHand[c.Alert]; exists && r.Labels.Severity != c.Rank.Severity() {
			alert += fmt.Sprintf(" (%s)", r.Labels.Severity)
		}
		row := fmt.Sprintf("| `%s` | %s | %s | %s. | %s |", c.Name, c.Rank.Severity(), alert, strings.ToUpper(c.Summary[:1])+c.Summary[1:], c.Do)
		if c.From != condition.Scrapes {
			ofSite += row + "\n"
			continue
		}
		var shown []string
		for _, name := range c.ShownAs {
			shown = append(shown, "`"+string(name)+"`")
		}
		ofScrapes += row + " " + strings.Join(shown, ", ") + " |\n"
	}
	demandGenerated(t, conditionsPage, ofSite+ofScrapes)
}
