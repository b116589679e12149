package columns

import (
	"io"
	"strings"
	"testing"

	"github.com/mattn/go-runewidth"
)

func printed(t *testing.T, text string, width int) string {
	var out strings.Builder
	w := NewWriter(&out, width)
	io.WriteString(w, text)
	if err := w.Flush(); err != nil {
		t.Fatal(err)
	}
	return out.String()
}

func TestLayout(t *testing.T) {
	for _, c := range []struct {
		name       string
		width      int
		text, want string
	}{
		{"wide and combining characters align", 80, "日本語\t1\nu\u0308\t2\n", "日本語  1\nu\u0308       2\n"},
		{"an exact fit is not cut", 14, "a\t12345678901\n", "a  12345678901\n"},
		{"columns go from the right, but STATE stays", 31, "DIR\tROLE\tPRIMARY\tSTATE\tNODE\nvms/a\treplica\teast\tdisconnected\tn1\n", "DIR    ROLE     STATE         …\nvms/a  replica  disconnected\n"},
		{"a name is cut in its middle", 20, "DIR\tSTATE\nvms/prod/db/disk0\tready\n", "DIR            STATE\nvms/p…b/disk0  ready\n"},
		{"a value moves below its key", 16, "KEY\tVALUE\nnbd\t127.0.0.1:1234\n", "KEY  VALUE\nnbd\n  127.0.0.1:1234\n"},
		{"one cell stays whole and ends a table", 8, "a\tb\none  long token\nccc\td\n", "a  b\none  long token\nccc  d\n"},
		{"errors move below their rows", 20, "DIR\tERROR\na\tsite east does not answer\nb\t-\nc\tfull\n", "DIR\na\n  site east does not\n  answer\nb\nc\n  full\n"},
		{"a command stays whole", 16, "vms/a\ttidemark mirror resume vms/a\n", "vms/a\n  tidemark mirror resume vms/a\n"},
		{"a command is not left out", 16, "A\tDO\tB\na\ttidemark status --all\tb\n", "A  DO  B\na      b\n  tidemark status --all\n"},
	} {
		if got := printed(t, c.text, c.width); got != c.want {
			t.Errorf("%s:\n%swant\n%s", c.name, got, c.want)
		}
	}
}

func TestRowsFitEveryWidth(t *testing.T) {
	const text = "DIRECTORY\tURL\tERROR\nvms/日本語のディスク\tnats://127.0.0.1:4222\tsite east does not answer\nshort\trow\n"
	for width := 8; width < 90; width++ {
		for line := range strings.Lines(printed(t, text, width)) {
			if runewidth.StringWidth(line) > width {
				t.Errorf("width %d: %q", width, line)
			}
		}
	}
}
