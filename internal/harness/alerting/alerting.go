package alerting

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/common/model"
	"go.yaml.in/yaml/v3"
)

// Rule is an alert rule.
type Rule struct {
	Alert, Expr string
	For         model.Duration
	Labels      map[string]string
}

// Load returns the rules of a file, in the order of their evaluation.
func Load(file string) (rules []Rule, err error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, fmt.Errorf("load the rules: %w", err)
	}
	var parsed struct{ Groups []struct{ Rules []Rule } }
	if err := yaml.Unmarshal(text, &parsed); err != nil {
		return nil, fmt.Errorf("load the rules of %s: %w", file, err)
	}
	for _, g := range parsed.Groups {
		rules = append(rules, g.Rules...)
	}
	return rules, nil
}

// Scrape is the result of scraping one target.
type Scrape struct {
	Job, Instance string
	Down          bool   // the target did not answer
	Metrics       string // in the text format
}

// Phase is a period in which each scrape gave the same result.
type Phase struct {
	Lasts   time.Duration
	Scrapes []Scrape
}

// Alert is the labels of an alert, including alertname.
type Alert map[string]string

// Firing returns the alerts that fire now, after the phases.
func Firing(ctx context.Context, rules []Rule, phases ...Phase) ([]Alert, error) {
	return ask[[]Alert](ctx, "firing", map[string]any{"Rules": rules, "Phases": phases})
}

// Selector is a part of an expression that selects series.
type Selector struct {
	Name     string
	Matchers []struct{ Label, Operator, Value string }
}

// Selectors parses an expression, and returns its selectors.
func Selectors(ctx context.Context, expression string) ([]Selector, error) {
	return ask[[]Selector](ctx, "selectors", expression)
}

// Matches reports whether a series has the selected labels, whatever its name.
func (s Selector) Matches(series model.LabelSet) bool {
	for _, m := range s.Matchers {
		pattern := m.Value
		if !strings.HasSuffix(m.Operator, "~") {
			pattern = regexp.QuoteMeta(pattern)
		}
		found := regexp.MustCompile("^(?s:" + pattern + ")$").MatchString(string(series[model.LabelName(m.Label)]))
		if m.Label != model.MetricNameLabel && found == strings.HasPrefix(m.Operator, "!") {
			return false
		}
	}
	return true
}

// program builds the command promql, and returns its path in Go's cache.
var program = sync.OnceValues(func() (string, error) { //nolint:gochecknoglobals // one build for all tests
	root, err := output(exec.Command("go", "list", "-m", "-f", "{{.Dir}}"))
	if err != nil {
		return "", err
	}
	build := exec.Command("go", "tool", "-C", filepath.Join(root, "internal/harness/alerting/promql"), "-n", "promql")
	build.Env = append(os.Environ(), "CGO_ENABLED=0", "GOGC=400")
	return output(build)
})

// Build builds the engine now. Otherwise its first use does, which may take minutes.
func Build() error {
	_, err := program()
	return err
}

func ask[Out any](ctx context.Context, verb string, in any) (out Out, err error) {
	path, err := program()
	if err != nil {
		return out, err
	}
	request, err := json.Marshal(in)
	if err != nil {
		return out, err
	}
	cmd := exec.CommandContext(ctx, path, verb)
	cmd.Stdin = bytes.NewReader(request)
	reply, err := output(cmd)
	if err == nil {
		err = json.Unmarshal([]byte(reply), &out)
	}
	return out, err
}

func output(cmd *exec.Cmd) (string, error) {
	var messages strings.Builder
	cmd.Stderr = &messages
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%s: %w: %s", cmd, err, &messages)
	}
	return strings.TrimSpace(string(out)), nil
}
