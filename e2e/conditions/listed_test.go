//go:build medium || long

package conditions_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"strings"
	"testing"

	"tidemark/internal/base/lists"
	"tidemark/internal/status/condition"
)

// TestEveryConditionIsRaised reads the tests' source, so it also runs without the tag long. It also demands that a test
// follows each condition's first advice, and logs of which kind that is.
func TestEveryConditionIsRaised(t *testing.T) {
	t.Parallel()
	calls, kinds := conditionCalls(t), map[string][]condition.Name{}
	for _, c := range condition.All() {
		method := "expect"
		switch {
		case c.From == condition.Scrapes: // only Prometheus can know of it
			method = "expectAlert"
		case c.Name == condition.QuorumLost: // no event can be stored
			method = "expectShown"
		}
		constant := strings.ReplaceAll(string(c.Name), "_", "")
		if !calls[[2]string{method, constant}] {
			t.Errorf("no test raises %s and calls observer.%s with it: see conditions_test.go", c.Name, method)
		}
		kind, ok := lists.Find([]string{"pasting", "pastingAfter", "looking", "byHand"}, func(kind string) bool { return calls[[2]string{kind, constant}] })
		if !ok {
			t.Errorf("no test follows the first advice for %s with observer.remedy: see harness_advice_test.go", c.Name)
		}
		kinds[kind] = append(kinds[kind], c.Name)
	}
	for kind, names := range kinds {
		t.Logf("%s: %d %v", kind, len(names), names)
	}
}

// conditionCalls returns the methods that are called with a constant of package condition, each with the constant's
// name in lower case. For remedy it returns the kind of the advice instead.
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
			if advice, ok := call.Args[len(call.Args)-1].(*ast.CallExpr); ok && method == "remedy" {
				method, _, _ = strings.Cut(types.ExprString(advice), "(")
			}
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
