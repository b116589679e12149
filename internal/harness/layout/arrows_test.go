//go:build medium || long

package layout

import (
	"fmt"
	"go/doc/comment"
	"path"
	"slices"
	"strings"
	"testing"

	"golang.org/x/tools/go/packages"
)

func TestArrowsBetweenFilesPointDown(t *testing.T) {
	for _, p := range sources(t) {
		if rows := fileTable(p); len(rows) > 0 {
			for _, wrong := range wrongArrows(p, rows) {
				t.Errorf("%s: %s", p.PkgPath, wrong)
			}
		}
	}
}

// row is one layer of a package's files.
type row struct {
	title    string
	patterns []string
}

// fileTable reads the table under the heading "Files" of a package's comment, top row first.
func fileTable(p *packages.Package) []row {
	for _, file := range p.Syntax {
		_, section, _ := strings.Cut(file.Doc.Text(), "\n# Files\n")
		for _, block := range new(comment.Parser).Parse("Files\n" + section).Content {
			if table, ok := block.(*comment.Code); ok {
				return parseRows(table.Text)
			}
		}
	}
	return nil
}

func parseRows(table string) (rows []row) {
	isFile := func(word string) bool { return strings.HasSuffix(word, ".go") }
	for line := range strings.Lines(table) {
		words := strings.Fields(line)
		first := slices.IndexFunc(words, isFile)
		if first < 0 {
			continue
		}
		if first > 0 || len(rows) == 0 {
			rows = append(rows, row{title: strings.Join(words[:first], " ")})
		}
		last := &rows[len(rows)-1]
		last.patterns = append(last.patterns, words[first:]...)
	}
	return rows
}

// place finds each file's row, and says where the table and the files disagree.
func place(p *packages.Package, rows []row) (rowOf map[string]int, found []string) {
	rowOf = map[string]int{}
	for i, r := range rows {
		for _, pattern := range r.patterns {
			matched := false
			for _, file := range p.Syntax {
				name := fileOf(p, file.Pos())
				if ok, _ := path.Match(pattern, name); !ok {
					continue
				}
				if earlier, ok := rowOf[name]; ok && earlier != i {
					found = append(found, name+" stands in two rows")
				}
				rowOf[name], matched = i, true
			}
			if !matched {
				found = append(found, "there is no file "+pattern)
			}
		}
	}
	for _, file := range p.Syntax {
		name := fileOf(p, file.Pos())
		if _, ok := rowOf[name]; !ok && len(file.Decls) > 0 {
			found = append(found, name+" stands in no row")
		}
	}
	return rowOf, found
}

// wrongArrows names every use of something that a higher row declares.
func wrongArrows(p *packages.Package, rows []row) []string {
	rowOf, found := place(p, rows)
	if len(found) > 0 {
		return found
	}
	for use, declared := range p.TypesInfo.Uses {
		if declared.Pkg() != p.Types {
			continue
		}
		from, to := fileOf(p, use.Pos()), fileOf(p, declared.Pos())
		if rowOf[to] < rowOf[from] {
			found = append(found, fmt.Sprintf("%s (%s) uses %s of %s (%s)", from, rows[rowOf[from]].title, use.Name, to, rows[rowOf[to]].title))
		}
	}
	slices.Sort(found)
	return slices.Compact(found)
}

func TestWrongArrowIsNoticed(t *testing.T) {
	for table, want := range map[string]string{
		"effects  run.go\nthe core  decide.go\n  s*.go":          "",
		"effects  run.go decide.go\nstate  state.go":             "state.go (state) uses next of decide.go (effects)",
		"the core  decide.go state.go\neffects  run.go":          "run.go (effects) uses state of state.go (the core)",
		"effects  run.go\nthe core  decide.go":                   "state.go stands in no row",
		"effects  run.go\nthe core  *.go":                        "run.go stands in two rows",
		"effects  run.go gone.go\nthe core  decide.go  state.go": "there is no file gone.go",
	} {
		p := sample(t, map[string]string{
			"doc.go":    "// Package p.\n//\n// # Files\n//\n//\t" + strings.ReplaceAll(table, "\n", "\n//\t") + "\npackage p",
			"run.go":    "package p; func run(state) {}",
			"decide.go": "package p; func (state) next() {}",
			"state.go":  "package p; type state int; func (s state) apply() { s.next() }",
		})
		if got := strings.Join(wrongArrows(p, fileTable(p)), "; "); got != want {
			t.Errorf("%q: got %q, want %q", table, got, want)
		}
	}
}
