package term

import (
	"io"
	"slices"
	"strings"

	"tidemark/internal/base/prose"
)

// Record is what a command would have printed, so that another can combine the output of several.
type Record struct {
	Result   any        // as JSON shows it; nil if there is none
	Rows     [][]string // the cells of its first table
	Notes    []prose.Text
	Warnings []prose.Text
}

// Cells returns the cells of the first table that fill writes, without printing anything. That table ends at the first
// line of plain text or empty line.
func (c *Console) Cells(fill func(*Table)) [][]string {
	t := NewTable(io.Discard, 0)
	t.render = c.Render
	t.recording = true
	fill(t)
	return t.recorded
}

// Merged combines tables about several things into one, whose columns are those of all.
type Merged struct {
	// Lead names the columns that say what a row is about.
	Lead    []string
	columns []string
	rows    []map[string]string
}

// Add adds the table that a command printed about one thing, such as an image, to the combined table. An empty table
// still adds one row. lead has the cells that begin each added row, one for each column of [Merged.Lead]. Its first
// cell is the thing's name.
func (m *Merged) Add(table [][]string, lead ...string) {
	header, rows := asList(table)
	if len(rows) == 0 {
		rows = [][]string{make([]string, len(header))}
	}
	for _, cells := range rows {
		row := map[string]string{}
		for i, column := range header[:min(len(header), len(cells))] {
			if slices.Contains(m.Lead, column) || cells[i] == lead[0] { // the leading cells say that already
				continue
			}
			if !slices.Contains(m.columns, column) {
				m.columns = append(m.columns, column)
			}
			row[column] = strings.TrimPrefix(row[column]+", "+cells[i], ", ") // a key may repeat
		}
		for i, column := range m.Lead {
			row[column] = lead[i]
		}
		m.rows = append(m.rows, row)
	}
}

// Fill writes the combined table.
func (m *Merged) Fill(t *Table) {
	columns := slices.Concat(m.Lead, m.columns)
	cells := make([]any, len(columns))
	for i, column := range columns {
		cells[i] = column
	}
	t.Row(cells...)
	for _, row := range m.rows {
		for i, column := range columns {
			cells[i] = row[column]
		}
		t.Row(cells...)
	}
}

// asList converts any table that a command prints into a header and rows. A list has that form already. Sentences
// become one column, DETAIL. In a table of keys and values, the keys become the header, and the values become the only
// row.
func asList(table [][]string) (header []string, rows [][]string) {
	switch {
	case len(table) == 0:
		return nil, nil
	case len(table[0]) == 1: // sentences
		return []string{"DETAIL"}, table
	case slices.Equal(table[0], []string{"SETTING", "VALUE"}): // keys and values, below a header
		table = table[1:]
	case !strings.HasSuffix(table[0][0], ":"): // a list, with its header
		return table[0], table[1:]
	}

	var values []string
	for _, row := range table {
		header = append(header, strings.ToUpper(strings.TrimSuffix(row[0], ":")))
		values = append(values, strings.TrimSuffix(strings.Join(row[1:], " "), " -"))
	}
	return header, [][]string{values}
}
