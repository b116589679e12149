package hints

import (
	"encoding/csv"
	"regexp"
	"strings"

	"tidemark/internal/base/lists"
)

// moveCommand matches a fail-over or a fail-back up to its verb, and then up to its scope.
var moveCommand = regexp.MustCompile(
	"(tidemark(?: (?:" + urlFlag + "|" + siteFlag + ") " + shellWord + ")? fail(?:over|back))(?: --force)? (" + shellWord + ")")

// WithPlan adds "--plan FILE" to the fail-over and fail-back commands in a text. fileFor gets a command's scope, which
// is the pool, tree or directory that the command moves. It returns the file of the recovery plan, or "" to leave the
// command unchanged.
func WithPlan(text string, fileFor func(scope string) string) string {
	return moveCommand.ReplaceAllStringFunc(text, func(command string) string {
		m := moveCommand.FindStringSubmatch(command)
		upToVerb, scope := m[1], m[2]
		if file := fileFor(unquoted(scope)); file != "" {
			return upToVerb + " " + Words("--plan", file) + command[len(upToVerb):]
		}
		return command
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

// unquoted removes a word's quotes, and the comma that follows a command in a sentence.
func unquoted(word string) string { return withoutQuotes(strings.TrimSuffix(word, ",")) }

// quoting matches the two forms of quoting that [quoted] uses.
var quoting = regexp.MustCompile(`'([^']*)'|\\(')`)

func withoutQuotes(word string) string { return quoting.ReplaceAllString(word, "$1$2") }
