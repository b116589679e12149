//go:build medium || long

package layout

import (
	"fmt"
	"go/ast"
	"go/token"
	"strings"
	"testing"

	"golang.org/x/tools/go/packages"
)

// budget is the most that is allowed; see the package comment.
type budget struct{ fileLines, functionLines int }

func TestBudgets(t *testing.T) {
	for _, p := range sources(t) {
		for _, over := range (budget{fileLines: 900, functionLines: 70}).exceeded(p) {
			t.Errorf("%s: %s", p.PkgPath, over)
		}
	}
}

// exceeded names everything of a package that is over the budget.
func (b budget) exceeded(p *packages.Package) (found []string) {
	check := func(name string, has int, what string, most int) {
		if has > most {
			found = append(found, fmt.Sprintf("%s has %d %s, over %d", name, has, what, most))
		}
	}
	for _, file := range p.Syntax {
		check(fileOf(p, file.Pos()), p.Fset.File(file.Pos()).LineCount(), "lines", b.fileLines)
		for _, declaration := range file.Decls {
			if f, ok := declaration.(*ast.FuncDecl); ok && f.Body != nil {
				check(f.Name.Name, codeLines(p.Fset, f.Body), "lines", b.functionLines)
			}
		}
	}
	return found
}

// codeLines counts the lines between a body's braces on which some code begins or ends.
func codeLines(fset *token.FileSet, body *ast.BlockStmt) int {
	lines := map[int]bool{}
	ast.Inspect(body, func(n ast.Node) bool {
		if _, comment := n.(*ast.CommentGroup); n == nil || comment {
			return false
		}
		if n != body {
			lines[fset.Position(n.Pos()).Line], lines[fset.Position(n.End()).Line] = true, true
		}
		return true
	})
	return len(lines)
}

func TestExceededBudgetIsNoticed(t *testing.T) {
	for source, want := range map[string]string{
		"func f() {\nf()\n// why\nf()\n}":  "",
		"func f() {\nif true {\nf()\n}\n}": "f has 3 lines, over 2",
		"\n\n\n\n\nvar x int":              "p.go has 6 lines, over 5",
	} {
		p := sample(t, map[string]string{"p.go": "package p; " + source})
		if got := strings.Join((budget{fileLines: 5, functionLines: 2}).exceeded(p), "; "); got != want {
			t.Errorf("%q: got %q, want %q", source, got, want)
		}
	}
}
