package term

import (
	"cmp"
	"io"
	"os"
	"strings"
	"text/tabwriter"

	"github.com/mattn/go-runewidth"
	"golang.org/x/term"

	"tidemark/cmd/tidemark/internal/columns"
	"tidemark/events"
	"tidemark/internal/base/prose"
	"tidemark/internal/status/overview"
)

// Table writes aligned columns.
type Table struct {
	w interface {
		io.Writer
		Flush() error
	}
	width  int
	render func(any) string // see [Console.Render]

	recording bool // see [Console.Cells]
	recorded  [][]string
}

// NewTable returns a table for a terminal of the given width. Width 0 is a pipe or a file: nothing is cut.
func NewTable(out io.Writer, width int) *Table {
	render := new(Console).Render
	if width > 0 {
		return &Table{w: columns.NewWriter(out, width), width: width, render: render}
	}
	return &Table{w: tabwriter.NewWriter(out, 0, 0, 2, ' ', 0), render: render}
}

// Row writes one line. An empty cell shows as "-", so that columns stay countable.
func (t *Table) Row(cells ...any) {
	texts := make([]string, len(cells))
	for i, cell := range cells {
		if role, ok := cell.(events.Role); ok {
			cell = overview.RoleName(role)
		}
		texts[i] = cmp.Or(columns.Printable(OneLine(t.render(cell))), "-")
	}
	if t.recording {
		t.recorded = append(t.recorded, texts)
	}
	_, _ = io.WriteString(t.w, strings.Join(texts, "\t")+"\n") // into memory
}

// Line writes a line that keeps its spaces and is never cut. The rows after it have columns of their own.
func (t *Table) Line(text any) { t.line(text, 0) }

// Message is [Table.Line] for sentences, which a terminal shows wrapped.
func (t *Table) Message(text any) { t.line(text, t.width) }

// Height returns how many lines some messages take on a terminal of a width.
func (t *Table) Height(width int, messages ...prose.Text) (lines int) {
	for _, text := range messages {
		for line := range strings.SplitSeq(wrapMessage(t.render(text), width), "\n") {
			lines += 1 + (runewidth.StringWidth(line)-1)/width
		}
	}
	return lines
}

func (t *Table) line(value any, width int) {
	t.recording = false
	text := strings.NewReplacer("\t", " ", "\n", " ").Replace(t.render(value))
	_, _ = io.WriteString(t.w, wrapMessage(columns.Printable(text), width)+"\n") // into memory
}

// Gap writes an empty line.
func (t *Table) Gap() { t.Line("") }

// onTerminal reports whether a stream is a terminal.
func onTerminal(stream any) bool {
	f, ok := stream.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

// terminalWidth returns the width of the terminal that shows a stream, or 0 if there is none.
func terminalWidth(stream any) int {
	if f, ok := stream.(*os.File); ok {
		if width, _, err := term.GetSize(int(f.Fd())); err == nil {
			return width
		}
	}
	return 0
}

// Flush lays out the lines written so far and prints them.
func (t *Table) Flush() error { return t.w.Flush() }
