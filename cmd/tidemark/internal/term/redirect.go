package term

import (
	"encoding/json"
	"regexp"
	"strings"
)

var (
	// jsonLine splits a line of indented JSON into its start, the key in that, a string value, and its end.
	jsonLine = regexp.MustCompile(`^( *(?:"((?:[^"\\]|\\.)*)": )?)("(?:[^"\\]|\\.)*")?(.*\n?)$`)
	// adviceKey matches the keys of sentences and commands. Other strings are names and values, and never change.
	adviceKey = regexp.MustCompile(`^(do|advice|commands?|message|error|reason|resolve|description|needed|pending)$`)
)

// redirectJSON completes the tidemark commands that are quoted in indented JSON, so that the user can paste them. It
// applies redirect to each string that mentions such a command, but only under the keys that hold messages or advice.
// It edits the text instead of decoding it, which keeps the order of the keys.
func redirectJSON(text string, redirect func(string) string) string {
	if !strings.Contains(text, "tidemark ") {
		return text
	}
	var out strings.Builder
	key := ""
	for line := range strings.Lines(text) {
		m := jsonLine.FindStringSubmatch(line)
		start, lineKey, literal, end := m[1], m[2], m[3], m[4]
		if lineKey != "" { // an element of a list keeps the list's key
			key = lineKey
		}

		var value string
		isAdvice := strings.Contains(literal, "tidemark ") && adviceKey.MatchString(key)
		if isAdvice && json.Unmarshal([]byte(literal), &value) == nil {
			var quoted strings.Builder
			enc := json.NewEncoder(&quoted)
			enc.SetEscapeHTML(false)
			_ = enc.Encode(redirect(value)) // strings always encode
			line = start + strings.TrimSpace(quoted.String()) + end
		}
		out.WriteString(line)
	}
	return out.String()
}
