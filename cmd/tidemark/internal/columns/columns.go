// Package columns lays out tables for a terminal. Unlike text/tabwriter it measures text in
// terminal cells, and keeps rows within the terminal's width.
//
// In a table that is too wide, errors and sentences move below their rows, and then whole columns
// are left out from the right. The first column and STATE stay. Only an overlong name is cut, in
// its middle. Lists of keys and values lose nothing: a value that does not fit moves below its key.
package columns

import (
	"io"
	"slices"
	"strings"
	"unicode"

	"github.com/mattn/go-runewidth"
)

const (
	padding  = "  "
	ellipsis = "…"
	// nameMax is the most width that the first column may claim at the expense of other columns.
	nameMax = 40
	// sentenceWords is the number of words from which a cell counts as a sentence.
	sentenceWords = 4
)

// Writer collects lines of tab-separated cells until [Writer.Flush].
type Writer struct {
	out   io.Writer
	width int
	text  strings.Builder
}

// NewWriter returns a writer for a terminal of the given width.
func NewWriter(out io.Writer, width int) *Writer { return &Writer{out: out, width: width} }

// Write implements [io.Writer].
func (w *Writer) Write(p []byte) (int, error) { return w.text.Write(p) }

// Flush prints the collected lines. Consecutive rows of several cells share their columns.
func (w *Writer) Flush() error {
	var out strings.Builder
	var rows [][]string
	for line := range strings.Lines(w.text.String()) {
		if strings.Contains(line, "\t") {
			rows = append(rows, strings.Split(strings.TrimSuffix(line, "\n"), "\t"))
			continue
		}
		out.WriteString(layout(rows, w.width) + line)
		rows = nil
	}
	w.text.Reset()
	_, err := io.WriteString(w.out, out.String()+layout(rows, w.width))
	return err
}

// Printable returns a text that a terminal only shows.
func Printable(text string) string { return strings.Map(printable, text) }

// printable replaces control characters, which a terminal would execute.
func printable(r rune) rune {
	if unicode.IsControl(r) && r != '\t' && r != '\n' {
		return unicode.ReplacementChar
	}
	return r
}

// layout formats consecutive rows. They are a table if the first row is an upper-case header, unless its second column
// is VALUE. Otherwise they are keys and values.
func layout(rows [][]string, width int) string {
	if len(rows) == 0 {
		return ""
	}
	first := rows[0][0]
	upperCase := first == strings.ToUpper(first) && first != strings.ToLower(first)
	if upperCase && rows[0][1] != "VALUE" {
		return layoutTable(rows, width)
	}

	widths := columnWidths(rows)
	if totalWidth(widths) > width {
		for i := 1; i < len(widths); i++ {
			widths[i] = min(widths[i], width/5) // one long value must not push all rows over the edge
		}
	}

	var out strings.Builder
	for _, row := range rows {
		// The first n cells fit on the line, and the others go below it.
		n := len(row)
		for n > 1 && runewidth.StringWidth(join(row[:n], widths)) > width {
			n--
		}
		out.WriteString(join(row[:n], widths) + "\n")
		for _, cell := range row[n:] {
			out.WriteString(wrap(cell, width))
		}
	}
	return out.String()
}

// layoutTable formats rows, of which the first is a header, for a terminal of the given width. If the table is too
// wide, errors and sentences move below their rows, and then columns are dropped from the right.
func layoutTable(rows [][]string, width int) string {
	widths := columnWidths(rows)
	below := make([]string, len(rows))
	if totalWidth(widths) > width {
		for i, row := range rows {
			rows[i] = append(row, make([]string, len(widths)-len(row))...)
		}
		below = takeNotes(rows, width)
		widths = dropColumns(rows, width)
	}
	var out strings.Builder
	for i, row := range rows {
		row[0] = cutMiddle(row[0], widths[0])
		out.WriteString(join(row, widths) + "\n" + below[i])
	}
	return out.String()
}

// takeNotes narrows a table by removing its long cells, in place. It removes each cell that quotes a command, and the
// errors and sentences in the last column. It returns the removed text for each row, wrapped to width, to be printed
// below that row.
func takeNotes(rows [][]string, width int) []string {
	notes := make([]string, len(rows))
	last := len(rows[0]) - 1
	onlyNotes := slices.Contains([]string{"ERROR", "REASON", "DETAIL"}, rows[0][last])
	for i, row := range rows {
		for j, cell := range row {
			isBody := i > 0 && j > 0 // neither the header nor the row's name
			if !isBody || cell == "-" || cell == "" {
				continue
			}
			isRemark := j == last && (onlyNotes || len(strings.Fields(cell)) >= sentenceWords)
			if isRemark || hasCommand(cell) {
				notes[i] += wrap(cell, width)
				row[j] = ""
			}
		}
		if onlyNotes {
			rows[i] = row[:last]
		}
	}
	return notes
}

// dropColumns removes columns from the right, in place, until the rows fit the width. It keeps the first column and
// STATE, and appends "…" to the header if it removes any column. It returns the widths of the remaining columns.
func dropColumns(rows [][]string, width int) []int {
	widths := columnWidths(rows)
	nameWidth := widths[0]
	widths[0] = min(nameWidth, nameMax)
	for j := len(widths) - 1; j > 0 && totalWidth(widths) > width; j-- {
		if rows[0][j] == "STATE" {
			continue
		}
		for i := range rows {
			rows[i] = slices.Delete(rows[i], j, j+1)
		}
		widths = slices.Delete(widths, j, j+1)
		if !slices.Contains(rows[0], ellipsis) {
			rows[0] = append(rows[0], ellipsis)
			widths = append(widths, runewidth.StringWidth(ellipsis))
		}
	}

	// The first column takes what the others leave, but at least a third of the width, and no more than it needs.
	spare := width - totalWidth(widths)
	widths[0] = min(nameWidth, max(widths[0]+spare, width/3))
	return widths
}

// columnWidths returns the width of each column.
func columnWidths(rows [][]string) []int {
	var widths []int
	for _, row := range rows {
		for i, cell := range row {
			if i == len(widths) {
				widths = append(widths, 0)
			}
			if i < len(row)-1 || !strings.HasSuffix(row[0], ":") { // a key's last value widens no column
				widths[i] = max(widths[i], runewidth.StringWidth(cell))
			}
		}
	}
	return widths
}

func totalWidth(widths []int) int {
	n := -len(padding)
	for _, w := range widths {
		n += w + len(padding)
	}
	return n
}

func join(row []string, widths []int) string {
	var line strings.Builder
	for i, cell := range row {
		line.WriteString(runewidth.FillRight(cell, widths[i]) + padding)
	}
	return strings.TrimRight(line.String(), " ")
}

// cutMiddle shortens a name to width by cutting its middle, because the names in a list often differ only at the end.
func cutMiddle(name string, width int) string {
	excess := runewidth.StringWidth(name) - width
	if excess <= 0 {
		return name
	}
	head := runewidth.Truncate(name, width/2, ellipsis)
	return runewidth.TruncateLeft(name, excess+runewidth.StringWidth(head), head)
}

func hasCommand(cell string) bool { return strings.Contains(cell, "tidemark ") }

// wrap indents a sentence and breaks it between words. A command stays on one line, so that it can be copied.
func wrap(text string, width int) string {
	if hasCommand(text) {
		return padding + text + "\n"
	}
	var lines []string
	for word := range strings.FieldsSeq(text) {
		if last := len(lines) - 1; last >= 0 && runewidth.StringWidth(lines[last]+" "+word) <= width {
			lines[last] += " " + word
		} else {
			lines = append(lines, padding+word)
		}
	}
	return strings.Join(lines, "\n") + "\n"
}
