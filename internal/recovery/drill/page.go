package drill

import (
	"bytes"
	_ "embed" // for page.html
	"encoding/base64"
	"html/template"
	"strings"
	"time"

	"tidemark/internal/base/prose"
	"tidemark/internal/base/quantity"
)

//go:embed page.html
var pageText string

// HTML returns the report as one page that loads nothing else. Each message is passed through complete, which makes the
// commands in the message ready to paste.
func (r Report) HTML(complete func(any) string) ([]byte, error) {
	page, err := template.New("report").Funcs(template.FuncMap{
		"date":  func(t time.Time) string { return t.UTC().Format(time.DateTime + " UTC") },
		"clock": func(t time.Time) string { return t.UTC().Format(time.TimeOnly) },
		"plus": func(t time.Time, seconds float64) time.Time {
			return t.Add(time.Duration(seconds * float64(time.Second)))
		},
		"problem":  func(text any) int { return r.ProblemNumber(prose.Of(text)) },
		"parts":    func(text any) []string { return splitAtCommands(complete(text)) },
		"odd":      func(i int) bool { return i%2 == 1 },
		"duration": quantity.Spaced,
		"picture": func(png []byte) template.URL {
			return template.URL("data:image/png;base64," + base64.StdEncoding.EncodeToString(png))
		},
	}).Parse(pageText)
	if err != nil {
		return nil, err
	}
	var text bytes.Buffer
	err = page.Execute(&text, r)
	return text.Bytes(), err
}

// splitAtCommands splits a message at its backquotes, so that the parts at odd indexes are the quoted commands. A
// message with an unmatched backquote is returned as one part.
func splitAtCommands(text string) []string {
	if parts := strings.Split(text, "`"); len(parts)%2 == 1 {
		return parts
	}
	return []string{text}
}
