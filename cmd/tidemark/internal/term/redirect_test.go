package term

import (
	"strings"
	"testing"

	"tidemark/internal/base/prose"
	"tidemark/internal/proto/hints"
)

func TestCommandsNameTheirSiteAndNamesStay(t *testing.T) {
	const name = "<a> `tidemark status`"
	advice := prose.Sprintf("%s: %s", name, hints.Command("df"))
	atEast := func(text prose.Text) string {
		return hints.Redirect(text, func(hints.Step) string { return "--context east" })
	}
	for format, want := range map[string]string{
		FormatJSON:  `{ "do": [ "` + name + `: tidemark --context east df" ], "error": "` + name + `" }`,
		FormatTable: name + " " + name + ": tidemark --context east df",
	} {
		var out strings.Builder
		c := Console{Out: &out, Format: format, Redirect: atEast}
		err := c.Show(map[string]any{"error": name, "do": []prose.Text{advice}}, func(t *Table) { t.Row(name, advice) })
		if got := OneLine(out.String()); err != nil || got != want {
			t.Errorf("%s, %v\nwant %s", got, err, want)
		}
	}
}
