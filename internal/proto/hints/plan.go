package hints

import (
	"encoding/csv"
	"slices"
	"strings"

	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
)

// WithPlan adds "--plan FILE" to the fail-over and fail-back commands in a text. fileFor gets a command's scope, which
// is the pool, tree or directory that the command moves. It returns the file of the recovery plan, or "" to leave the
// command unchanged.
func WithPlan(text prose.Text, fileFor func(scope string) string) prose.Text {
	return text.Replace(func(c prose.Command) prose.Text {
		s := StepOf(c)
		for _, scope := range (Line{s}).MovedScopes() {
			if file := fileFor(scope); file != "" && !s.Has("--plan") {
				c.Words = slices.Insert(slices.Clone(c.Words), 1, "--plan", file)
			}
		}
		return c.Text()
	})
}

// MovedScopes returns the pool, tree or directory that each fail-over and fail-back in the line names.
func (l Line) MovedScopes() (scopes []string) {
	for _, s := range l {
		if !s.Is("failover", "failback") {
			continue
		}
		if scope, found := lists.Find(s.Words[1:], func(word string) bool { return word != "--force" }); found {
			scopes = append(scopes, scope)
		}
	}
	return scopes
}

// OnlyFlag limits a fail-over or fail-back to some directories of its scope.
const OnlyFlag = "--only"

// Only returns [OnlyFlag] and its value. The flag reads a line of CSV, so a name may have commas.
func Only(directories []string) []string {
	var line strings.Builder
	_ = csv.NewWriter(&line).WriteAll([][]string{directories}) // a builder does not fail
	return []string{OnlyFlag, strings.TrimSuffix(line.String(), "\n")}
}
