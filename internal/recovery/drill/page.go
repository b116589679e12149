package drill

import (
	"bytes"
	_ "embed" // for page.html
	"encoding/base64"
	"fmt"
	"html/template"
	"time"
)

//go:embed page.html
var pageText string

// HTML returns the report as one page that loads nothing else.
func (r Report) HTML() ([]byte, error) {
	page, err := template.New("report").Funcs(template.FuncMap{
		"date":  func(t time.Time) string { return t.UTC().Format(time.DateTime + " UTC") },
		"clock": func(t time.Time) string { return t.UTC().Format(time.TimeOnly) },
		"plus": func(t time.Time, seconds float64) time.Time {
			return t.Add(time.Duration(seconds * float64(time.Second)))
		},
		"duration": durationText,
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

func durationText(seconds float64) string {
	switch whole := int(seconds + 0.5); {
	case whole < 60:
		return fmt.Sprintf("%.1f s", seconds)
	case whole < 3600:
		return fmt.Sprintf("%d min %d s", whole/60, whole%60)
	default:
		return fmt.Sprintf("%d h %d min", whole/3600, whole/60%60)
	}
}
