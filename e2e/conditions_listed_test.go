package e2e_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"strings"
	"testing"

	"tidemark/internal/status/condition"
)

// TestEveryConditionIsRaised reads the tests' source, so it also runs without the tag long.
func TestEveryConditionIsRaised(t *testing.T) {
	t.Parallel()
	calls := conditionCalls(t)
	for _, c := range condition.All() {
		method := "expect"
		switch {
		case c.From == condition.Scrapes: // only Prometheus can know of it
			method = "expectAlert"
		case c.Name == condition.QuorumLost: // no event can be stored
			method = "expectShown"
		}
		if !calls[[2]string{method, strings.ReplaceAll(string(c.Name), "_", "")}] {
			t.Errorf("no test raises %s and calls observer.%s with it: see conditions_test.go", c.Name, method)
		}
	}
}

// conditionCalls returns the methods that are called with a constant of package condition, each with the constant's
// name in lower case.
func conditionCalls(t *testing.T) map[[2]string]bool {
	t.Helper()
	files, err := filepath.Glob("*_test.go")
	if err != nil {
		t.Fatal(err)
	}
	calls := map[[2]string]bool{}
	for _, name := range files {
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		for node := range ast.Preorder(file) {
			call, ok := node.(*ast.CallExpr)
			if !ok || len(call.Args) == 0 {
				continue
			}
			_, method := splitSelector(call.Fun)
			if from, constant := splitSelector(call.Args[0]); from == "condition" {
				calls[[2]string{method, strings.ToLower(constant)}] = true
			}
		}
	}
	return calls
}

// splitSelector returns the two names of an expression x.y. A part that is not a name is empty.
func splitSelector(e ast.Expr) (x, y string) {
	selector, ok := e.(*ast.SelectorExpr)
	if !ok {
		return "", ""
	}
	if name, ok := selector.X.(*ast.Ident); ok {
		x = name.Name
	}
	return x, selector.Sel.Name
}
