package term

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"strings"
	"text/tabwriter"

	"github.com/mattn/go-runewidth"
	"golang.org/x/term"

	"tidemark/cmd/tidemark/internal/columns"
	"tidemark/events"
	"tidemark/internal/status/overview"
)

// Table writes aligned columns.
type Table struct {
	w interface {
		io.Writer
		Flush() error
	}
	width    int
	redirect func(string) string // see [Console.Redirect]; may be nil

	recording bool // see [Cells]
	recorded  [][]string
}

// NewTable returns a table for a terminal of the given width. Width 0 is a pipe or a file: nothing is cut.
func NewTable(out io.Writer, width int) *Table {
	if width > 0 {
		return &Table{w: columns.NewWriter(out, width), width: width}
	}
	return &Table{w: tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)}
}

// Row writes one line. An empty cell shows as "-", so that columns stay countable.
func (t *Table) Row(cells ...any) {
	texts := make([]string, len(cells))
	for i, cell := range cells {
		if role, ok := cell.(events.Role); ok {
			cell = overview.RoleName(role)
		}
		texts[i] = cmp.Or(t.redirected(OneLine(fmt.Sprint(cell))), "-")
	}
	if t.recording {
		t.recorded = append(t.recorded, texts)
	}
	_, _ = io.WriteString(t.w, strings.Join(texts, "\t")+"\n") // into memory
}

// Line writes a line that keeps its spaces and is never cut. The rows after it have columns of their own.
func (t *Table) Line(text string) { t.line(text, 0) }

// Message is [Table.Line] for sentences, which a terminal shows wrapped.
func (t *Table) Message(text string) { t.line(text, t.width) }

// Height returns how many lines some messages take on a terminal of a width.
func (t *Table) Height(width int, messages ...string) (lines int) {
	for _, text := range messages {
		for line := range strings.SplitSeq(wrapMessage(t.redirected(text), width), "\n") {
			lines += 1 + (runewidth.StringWidth(line)-1)/width
		}
	}
	return lines
}

func (t *Table) line(text string, width int) {
	t.recording = false
	text = t.redirected(strings.NewReplacer("\t", " ", "\n", " ").Replace(text))
	_, _ = io.WriteString(t.w, wrapMessage(text, width)+"\n") // into memory
}

func (t *Table) redirected(text string) string {
	if t.redirect == nil {
		return text
	}
	return t.redirect(text)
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
