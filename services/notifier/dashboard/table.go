package dashboard

import "strings"

// Level is the severity of an item. It is also a CSS class name.
type Level string

// The levels. Each has its own shape and word, so that the page does not rely on colour.
const (
	Good    Level = "good"
	Notice  Level = "notice"
	Warning Level = "warning"
	Alarm   Level = "alarm"
	Unknown Level = "unknown"
	Plain   Level = "plain" // purely informational
)

// severity orders the levels: the worst has the greatest.
func (l Level) severity() int {
	switch l {
	case Alarm:
		return 4
	case Warning:
		return 3
	case Notice:
		return 2
	case Unknown:
		return 1
	default:
		return 0
	}
}

// Table is a panel with a list. The first cell of a row names it.
type Table struct {
	ID, Title string
	Note      string // beside the title
	Columns   []Column
	Rows      []TableRow
	Empty     string // shown if there is no row
	More      int    // how many rows are left out
	Command   string // that lists them all
}

// Column is the heading of a column.
type Column struct {
	Name   string
	Number bool // aligned to the right
}

// TableRow is a row of a [Table].
type TableRow struct {
	Level Level
	Cells []Cell
}

// Cell is a value in a [Table].
type Cell struct {
	Column
	Text  string
	More  string // in a smaller line below
	Link  string
	Mark  Level // the shape before a state
	Meter *Meter
}

// Meter is a bar that shows a share.
type Meter struct {
	Percent int
	Level   Level
}

// newTable returns a table without rows. A heading that starts with "#" is that of a column of numbers.
func newTable(id, title, empty string, headings ...string) Table {
	t := Table{ID: id, Title: title, Empty: empty}
	for _, h := range headings {
		name, number := strings.CutPrefix(h, "#")
		t.Columns = append(t.Columns, Column{name, number})
	}
	return t
}

// add appends a row with one cell for each column. If a cell has a severity mark, the whole row gets that severity.
func (t *Table) add(cells ...Cell) {
	r := TableRow{Level: Plain, Cells: cells}
	for i, c := range cells {
		cells[i].Column = t.Columns[i]
		if c.Mark != "" {
			r.Level = c.Mark
		}
	}
	t.Rows = append(t.Rows, r)
}

// limit notes that the rows are the first of total, and which command lists all.
func (t *Table) limit(total int, command string) {
	t.More = total - len(t.Rows)
	t.Command = command
}

func text(s string) Cell { return Cell{Text: s} }
