package main

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"tidemark/internal/base/fault"
)

// checkMode is the value of status --check.
type checkMode string

const (
	checkOff    checkMode = ""
	checkOwn    checkMode = "true" // uses the program's usual exit codes
	checkNagios checkMode = "nagios"
)

// Type returns "bool", because the flag was a switch in release 0.1.0.
func (*checkMode) Type() string { return "bool" }

func (m *checkMode) String() string { return string(*m) }

// Set implements [pflag.Value].
func (m *checkMode) Set(value string) error {
	switch on, err := strconv.ParseBool(value); {
	case strings.EqualFold(value, string(checkNagios)):
		*m = checkNagios
	case err != nil:
		return errors.New("write --check or --check=nagios")
	case on:
		*m = checkOwn
	default:
		*m = checkOff
	}
	return nil
}

// args accepts "--check nagios" as "--check=nagios".
func (m *checkMode) args(cmd *cobra.Command, args []string) error {
	if *m == checkOwn && len(args) == 1 {
		return m.Set(args[0])
	}
	return takes(0, 0)(cmd, args)
}

// hasNagiosFlag searches for --check=nagios in a command line that may have been parsed only in part.
func hasNagiosFlag(args []string) bool {
	line := strings.ToLower(strings.Join(args, "=")) + "="
	return slices.Contains(args, "status") && strings.Contains(line, "--check=nagios=")
}

// pluginState is the result of a monitoring plugin, and its exit code.
type pluginState int

const (
	pluginOK pluginState = iota
	pluginWarning
	pluginCritical
	pluginUnknown
)

func (s pluginState) String() string { return [...]string{"OK", "WARNING", "CRITICAL", "UNKNOWN"}[s] }

// pluginStateError sets the exit code of a check that has already printed its result.
type pluginStateError struct{ state pluginState }

// Error returns the state's name.
func (e pluginStateError) Error() string { return e.state.String() }

// checkResult is the output of status --check.
type checkResult struct {
	Site    string `json:"checked,omitempty"` // only if nothing needs attention, as in release 0.1.0
	State   string `json:"state"`
	Message string `json:"message"`
	// Performance is in the format of the Monitoring Plugins' guidelines: label=value;warn;crit;min.
	Performance string `json:"performance,omitempty"`
}

// check classifies the site's status. If failed is not nil, the state is unknown.
func (a siteStatus) check(failed error) (pluginState, checkResult) {
	if failed != nil {
		return pluginUnknown, checkResult{Message: failed.Error()}
	}
	n, directories := len(a.Attention)-a.ignored, 0
	for _, p := range a.Pools {
		directories += p.Directories
	}
	v := checkResult{
		Message:     a.Site.Name + ": ",
		Performance: fmt.Sprintf("critical=%d;;0;0 warning=%d;0;;0 directories=%d;;;0 lag=%.1fs;;;0", a.critical, n-a.critical, directories, a.worstLag),
	}
	if n == 0 {
		v.Site, v.Message = a.Site.Name, v.Message+"nothing needs attention"
		return pluginOK, v
	}
	if n > 1 {
		v.Message += fmt.Sprintf("%d things need attention, first ", n)
	}
	v.Message += a.Attention[0].What + ": " + a.Attention[0].Message
	if a.critical > 0 {
		return pluginCritical, v
	}
	return pluginWarning, v
}

// line formats the result for a monitoring system, which reads everything after the first bar as performance data.
func (v checkResult) line() string {
	line := "TIDEMARK " + v.State + " - " + strings.ReplaceAll(OneLine(v.Message), "|", "¦")
	if v.Performance != "" {
		line += " | " + v.Performance
	}
	return line
}

// showCheck prints the result of a check, and returns the error that determines the exit code.
func (c *cli) showCheck(mode checkMode, status siteStatus, failed error) error {
	state, v := status.check(failed)
	v.State = state.String()
	switch {
	case state == pluginOK:
	case mode == checkNagios:
		failed = pluginStateError{state}
	case failed == nil:
		failed = fault.New(fault.NotReady, "%s", v.Message)
	}
	if failed != nil && mode == checkOwn && c.JSON() {
		return failed // a single JSON document, as in release 0.1.0
	}
	return cmp.Or(c.Show(v, func(t *Table) { t.Line(v.line()) }), failed)
}

// pluginExit returns the exit code of --check=nagios. A usage error counts as unknown, because its usual code, 2, means
// critical to Nagios.
func (c *cli) pluginExit(err error) int {
	if shown, ok := errors.AsType[pluginStateError](err); ok {
		return int(shown.state)
	}
	_ = c.showCheck(checkNagios, siteStatus{}, err) // its error has the state that is returned below
	return int(pluginUnknown)
}
