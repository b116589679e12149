package world

import (
	"fmt"
	"io"
	"regexp"
	"strings"
	"time"
)

// Timeline is the one log of all processes and of the scenario.
type Timeline struct {
	// ServiceLines counts the lines that nodes and gateways have logged.
	ServiceLines uint64

	out     io.Writer
	began   time.Time
	skipped time.Duration
}

// Now returns the true time, whichever process calls it.
func (t *Timeline) Now() time.Time { return t.began.Round(0).Add(time.Since(t.began) + t.skipped) }

// Began returns the true time at which the scenario began.
func (t *Timeline) Began() time.Time { return t.began.Round(0) }

// Logf adds lines to the timeline.
func (t *Timeline) Logf(source, format string, args ...any) {
	for line := range strings.Lines(fmt.Sprintf(format, args...)) {
		if _, err := fmt.Fprintf(t.out, "%s %-8s %s\n", t.Now().Format("15:04:05.000"), source, strings.TrimRight(line, "\n")); err != nil {
			panic(err) // the program that has started this one is gone
		}
	}
}

// recordStart matches the fields with which each record of a log begins.
var recordStart = regexp.MustCompile(`^\{"time":"[^"]*","level":"(\w+)","msg":"([^"\\]*)",?`)

// serviceLog is the standard error of a node or a gateway.
type serviceLog struct {
	timeline *Timeline
	host     string
}

func (l serviceLog) Write(p []byte) (int, error) {
	l.timeline.ServiceLines++
	l.timeline.Logf(l.host, "%s", recordStart.ReplaceAll(p, []byte("$1 $2 {")))
	return len(p), nil
}
