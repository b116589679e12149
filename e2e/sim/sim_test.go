package main

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"tidemark/e2e/sim/explorer"
	"tidemark/e2e/sim/overlay"
	"tidemark/e2e/sim/script"
)

func TestParse(t *testing.T) {
	for text, want := range map[string]string{
		"\ufeffseed 7\r\n\tstdout 'a #b' c#d # why\r\n": "{7 [{2 [stdout a #b c#d]}]}",
		"repeat 2 n\nsite s${n}\nend\naudit":            "{1 [{2 [site s1]} {2 [site s2]} {4 [audit]}]}",

		"audit\nstdout 'a": "line 2: a quote is not closed",
		"repeat 2\naudit":  "line 1: this repeat has no end",
		"# nothing":        "no steps",

		"repeat 2000\nrepeat 2000\naudit\nend\nend": "more than",
	} {
		if got := fmt.Sprint(script.Parse(text)); !strings.Contains(got, want) {
			t.Errorf("%q: got %s, want %s", text, got, want)
		}
	}
}

func TestASeedHasOneScenario(t *testing.T) {
	for seed := range uint64(200) {
		text := explorer.Generate(seed)
		if s, err := script.Parse(text); err != nil || s.Seed != seed || text != explorer.Generate(seed) || strings.Contains(text, "%!") {
			t.Fatalf("%v:\n%s", err, text)
		}
	}
}

func TestShortenKeepsWhatTheFailureNeeds(t *testing.T) {
	noise := strings.Repeat("wait 1s\n", 9)
	got := explorer.Shorten("site east\n"+noise+"kill east\n"+noise+"audit\n"+noise, func(s string) bool {
		return strings.Contains(s, "kill") && strings.Contains(s, "audit")
	})
	if got != "site east\nkill east\naudit\n" {
		t.Errorf("shortened to:\n%s", got)
	}
}

func TestKnownFaultMustFailAsItSays(t *testing.T) {
	for _, c := range []struct {
		finding, timeline string
		passes            bool
	}{{"live/x", "> clock", true}, {"live/x", "> kill", false}, {"safe/loss", "> clock", false}, {"", "> clock", false}} {
		r := result{scenario: "# finding: ^live/\n# timeline: clock\n", finding: c.finding, timeline: []byte(c.timeline)}
		if outcomeOf(&r); (r.finding == "") != c.passes {
			t.Errorf("%+v: %q", c, r.finding)
		}
	}
}

// The patches are built only by the full run, but a change that outdates one should update it.
func TestOldBugsStillApply(t *testing.T) {
	s := simulator{root: "../.."}
	files := s.files("bugs/*.txtar")
	if len(files) == 0 {
		t.Fatal("there are no old bugs")
	}
	for _, file := range files {
		patch, err := os.ReadFile(file)
		if err == nil {
			err = overlay.Files{}.Apply(s.root, patch)
		}
		if err != nil {
			t.Errorf("%s: %v", file, err)
		}
	}
}
