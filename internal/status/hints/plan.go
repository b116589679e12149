package hints

import (
	"regexp"
	"strings"
)

// moveCommand matches a fail-over or a fail-back up to its verb, and then up to its scope.
var moveCommand = regexp.MustCompile("(tidemark(?: (?:" + urlFlag + "|" + siteFlag + ") " + shellWord + ")? fail(?:over|back))(?: --force)? (" + shellWord + ")")

// WithPlan adds --plan to each fail-over and fail-back in a text for whose scope fileFor returns a file.
func WithPlan(text string, fileFor func(scope string) string) string {
	return moveCommand.ReplaceAllStringFunc(text, func(command string) string {
		m := moveCommand.FindStringSubmatch(command)
		if file := fileFor(unquoted(m[2])); file != "" {
			return m[1] + " " + Words("--plan", file) + command[len(m[1]):]
		}
		return command
	})
}

// MovedScopes returns the scope of each fail-over and fail-back in a text.
func MovedScopes(text string) (scopes []string) {
	for _, m := range moveCommand.FindAllStringSubmatch(text, -1) {
		scopes = append(scopes, unquoted(m[2]))
	}
	return scopes
}

// unquoted also drops the comma that follows a command in a sentence.
func unquoted(word string) string {
	return strings.NewReplacer(`\'`, "'", "'", "").Replace(strings.TrimSuffix(word, ","))
}
