//go:build long

package conditions_test

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/alerting"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/status/condition"
	"tidemark/internal/status/overview"
	"tidemark/services/notifier"
)

// monitorQuickly makes the monitors that a test starts afterwards assess often, and publish soon. It also begins the
// log of acknowledged writes.
func monitorQuickly(t *testing.T) {
	harness.AcknowledgedLogs.LoadOrStore(t, &harness.AcknowledgedLog{})
	t.Cleanup(func() { harness.AcknowledgedLogs.Delete(t) })
	sitetest.SetTimeouts(t, func(to *notifier.Timeouts) {
		to.Monitor.Interval, to.Monitor.Settle = 200*time.Millisecond, 500*time.Millisecond
	})
}

// observer looks at a site in the five ways in which an operator can.
type observer struct {
	t *testing.T
	// at is the node that gets commands, and whose dashboard and metrics are read.
	at *harness.Site
	// targets are the HTTP addresses that Prometheus scrapes, and earlier what it got from them at the start.
	targets []string
	earlier []alerting.Scrape
	rules   []alerting.Rule
	// shell precedes the advice that is pasted, and prepares the operator's machine.
	shell string
}

// observe begins to observe the site of a node. Prometheus scrapes that node, and the HTTP addresses in more.
func observe(t *testing.T, at *harness.Site, more ...string) *observer {
	t.Helper()
	rules, err := alerting.Load("../../deploy/prometheus/alerts.yml")
	if err != nil {
		t.Fatal(err)
	}
	o := &observer{t: t, at: at, targets: append([]string{at.HTTP}, more...), rules: rules}
	o.earlier = o.scrape()
	return o
}

// expect waits until a condition of a subject shows in all five ways.
func (o *observer) expect(name condition.Name, subject string) {
	o.t.Helper()
	o.expectShown(name, subject)
	o.await("LIFECYCLE has "+string(name), func() error {
		got := o.events(name, subject)
		return harness.Unless(len(got) > 0 && got[len(got)-1] == "condition_began", "%q", got)
	})
}

// expectShown is [observer.expect] without the event, for a site that can store none.
func (o *observer) expectShown(name condition.Name, subject string) {
	o.t.Helper()
	o.awaitViews(name, subject, true)
	o.expectAlert(name)
}

// expectEnded waits until a condition of a subject shows in none of the five ways, and an event has ended it.
func (o *observer) expectEnded(name condition.Name, subject string) {
	o.t.Helper()
	o.awaitViews(name, subject, false)
	o.await("the alert of "+string(name)+" ends", func() error {
		firing := o.alerts(name)
		return harness.Unless(len(firing) == 0, "%v", firing)
	})
	o.await("LIFECYCLE ends "+string(name), func() error {
		got := o.events(name, subject)
		return harness.Unless(len(got) > 0 && got[len(got)-1] == "condition_ended", "%q", got)
	})
}

// expectAlert waits until a condition's alert fires, or one that it yields to, and returns those that fire.
func (o *observer) expectAlert(name condition.Name) (firing []alerting.Alert) {
	o.t.Helper()
	o.await("an alert reports "+string(name), func() error {
		firing = o.alerts(name)
		return harness.Unless(len(firing) > 0, "none fires")
	})
	return firing
}

func (o *observer) await(what string, ok func() error) {
	o.t.Helper()
	harness.AwaitEvery(o.t, 250*time.Millisecond, harness.WaitTimeout, what, ok)
}

// awaitViews waits until status, the dashboard and the metrics all show a condition, or all do not.
func (o *observer) awaitViews(name condition.Name, subject string, want bool) {
	o.t.Helper()
	o.await(fmt.Sprintf("the metrics show %s: %v", name, want), func() error {
		metrics, err := httpText(o.at.HTTP, "/metrics")
		lines := slices.DeleteFunc(strings.Split(metrics, "\n"), func(line string) bool { return !strings.HasPrefix(line, "tidemark_condition{") })
		shown := slices.ContainsFunc(lines, func(line string) bool {
			return harness.Contains(line, fmt.Sprintf("condition=%q", name)) && harness.Contains(line, fmt.Sprintf("subject=%q", subject))
		})
		return errors.Join(err, harness.Unless(shown == want, "%q", lines))
	})
	o.await(fmt.Sprintf("status shows %s: %v", name, want), func() error {
		status, err := harness.Try[struct{ Attention []overview.Attention }](o.at, "status")
		shown := slices.ContainsFunc(status.Attention, func(a overview.Attention) bool {
			return a.Condition == name && a.What == subject && a.Severity == name.Row().Rank.Severity()
		})
		return errors.Join(err, harness.Unless(shown == want, "%+v", status.Attention))
	})
	o.await(fmt.Sprintf("the dashboard shows %s: %v", name, want), func() error {
		page, err := httpText(o.at.HTTP, "/")
		return errors.Join(err, harness.Unless(harness.Contains(page, fmt.Sprintf("data-condition=%q", name)) == want, "%s", page))
	})
}

// alerts returns the alerts for a condition that fire if the targets' present metrics last.
func (o *observer) alerts(name condition.Name) []alerting.Alert {
	o.t.Helper()
	row := name.Row()
	firing, err := alerting.Firing(o.t.Context(), o.rules,
		alerting.Phase{Lasts: time.Minute, Scrapes: o.earlier}, alerting.Phase{Lasts: row.For*5/4 + 2*time.Minute, Scrapes: o.scrape()})
	if err != nil {
		o.t.Fatal(err)
	}
	return slices.DeleteFunc(firing, func(a alerting.Alert) bool {
		return a["alertname"] != row.Alert && !slices.Contains(row.Overlaps, a["alertname"])
	})
}

func (o *observer) scrape() (all []alerting.Scrape) {
	for _, address := range o.targets {
		metrics, err := httpText(address, "/metrics")
		all = append(all, alerting.Scrape{Job: "storage", Instance: address, Down: err != nil, Metrics: metrics})
	}
	return all
}

// events returns the kinds of the events about a condition of a subject, in order.
func (o *observer) events(name condition.Name, subject string) (kinds []string) {
	o.t.Helper()
	for line := range strings.Lines(o.at.Run("events", "--stream", "LIFECYCLE").Stdout) {
		event := harness.DecodeLine(o.t, line).Event
		if about, _ := event["condition"].(map[string]any); about["name"] == string(name) && about["subject"] == subject {
			kinds = append(kinds, fmt.Sprint(event["what"]))
		}
	}
	return kinds
}

// httpText returns the body of a page.
func httpText(address, path string) (string, error) {
	reply, err := (&http.Client{Timeout: harness.WaitTimeout}).Get("http://" + address + path)
	if err != nil {
		return "", err
	}
	defer reply.Body.Close()
	body, err := io.ReadAll(reply.Body)
	if err != nil || reply.StatusCode != http.StatusOK {
		return "", errors.Join(err, fmt.Errorf("%s: %s", path, reply.Status))
	}
	return string(body), nil
}
