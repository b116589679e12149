package check_test

import (
	"os"
	"strings"
	"testing"

	"tidemark/events"
)

// TestTheTableOfVerbsIsThatOfTheCode: the manual says which state takes which verb as the jobs do.
func TestTheTableOfVerbsIsThatOfTheCode(t *testing.T) {
	page, err := os.ReadFile("../reference/jobs.md")
	if err != nil {
		t.Fatal(err)
	}
	row := func(first string, cell func(events.JobVerb) string) {
		want := "\n| " + first + " |"
		for _, verb := range events.JobVerbs() {
			want += cell(verb) + " |"
		}
		if !strings.Contains(string(page), want) {
			t.Errorf("reference/jobs.md has no row that begins with%s", want)
		}
	}
	row("State", func(verb events.JobVerb) string { return " `" + string(verb) + "`" })
	for _, state := range events.JobStates() {
		row("`"+string(state)+"`", func(verb events.JobVerb) string { return map[bool]string{true: " yes"}[state.Takes(verb)] })
	}
}
