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

// redirectJSON applies redirect to the advice in indented JSON. Working on the text keeps the order of the keys.
func redirectJSON(text string, redirect func(string) string) string {
	if !strings.Contains(text, "tidemark ") {
		return text
	}
	var out strings.Builder
	key := ""
	for line := range strings.Lines(text) {
		m := jsonLine.FindStringSubmatch(line)
		if m[2] != "" { // an element of a list keeps the list's key
			key = m[2]
		}
		var value string
		if strings.Contains(m[3], "tidemark ") && adviceKey.MatchString(key) && json.Unmarshal([]byte(m[3]), &value) == nil {
			var quoted strings.Builder
			enc := json.NewEncoder(&quoted)
			enc.SetEscapeHTML(false)
			_ = enc.Encode(redirect(value)) // strings always encode
			line = m[1] + strings.TrimSpace(quoted.String()) + m[4]
		}
		out.WriteString(line)
	}
	return out.String()
}
