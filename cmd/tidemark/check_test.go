package main

import (
	"bytes"
	"errors"
	"strings"
	"testing"

	"tidemark/internal/status/overview"
)

// A name with a bar must not become performance data.
func TestCheckResultIsOneLineWithOneBar(t *testing.T) {
	site := siteStatus{Site: siteName{Name: "east"}, worstLag: 1.5}
	site.setAttention([]overview.Warning{{Rank: overview.Lagging, Attention: overview.Attention{What: "vms/a|x=1", Message: "two\nlines"}}}, "")
	var out bytes.Buffer
	err := (&cli{Console: Console{Out: &out}}).showCheck(checkNagios, site, nil)
	want := "TIDEMARK WARNING - east: vms/a¦x=1: two lines | critical=0;;0;0 warning=1;0;;0 directories=0;;;0 lag=1.5s;;;0\n"
	if out.String() != want || !errors.Is(err, pluginStateError{pluginWarning}) {
		t.Errorf("%q, %v", &out, err)
	}
}

// A check that cannot be made is unknown, whatever is wrong.
func TestCheckWithoutAnAnswer(t *testing.T) {
	for line, want := range map[string]int{
		"--check": 6, "--check=true": 6, "--check=nagios": 3, "--check Nagios": 3, "--nonsense --check=nagios": 3, "--check=nagios --timeout 0": 3,
	} {
		code, out, _ := tidemark(t, "", strings.Fields("status --nats-url nats://127.0.0.1:1 "+line)...)
		if code != want || !strings.HasPrefix(out, "TIDEMARK UNKNOWN - ") || strings.Count(out, "\n") != 1 {
			t.Errorf("%s: exit code %d: %q", line, code, out)
		}
	}
}
