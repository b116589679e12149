package layout

import (
	"fmt"
	"go/ast"
	"go/token"
	"go/types"
	"reflect"
	"slices"
	"strings"
	"testing"

	"golang.org/x/tools/go/packages"
)

// budget is the most that is allowed; see the package comment.
type budget struct{ fileLines, functionLines, methods, fields int }

func TestBudgets(t *testing.T) {
	for _, p := range sources(t) {
		for _, over := range (budget{fileLines: 500, functionLines: 70, methods: 64, fields: 32}).exceeded(p) {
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
	for _, name := range p.Types.Scope().Names() {
		if declared, ok := p.Types.Scope().Lookup(name).(*types.TypeName); ok && !declared.IsAlias() {
			methods, fields := members(declared.Type(), nil)
			check(name, methods, "methods", b.methods)
			check(name, fields, "fields", b.fields)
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

// members counts the methods and fields of a type with those of our types that it embeds. within
// are the types that embed it.
func members(t types.Type, within []*types.Named) (methods, fields int) {
	named := ours(t)
	if named == nil || slices.Contains(within, named) {
		return 0, 0
	}
	if i, ok := named.Underlying().(*types.Interface); ok {
		return i.NumMethods(), 0
	}
	methods = named.NumMethods()
	s, ok := named.Underlying().(*types.Struct)
	for i := 0; ok && i < s.NumFields(); i++ {
		key, tagged := reflect.StructTag(s.Tag(i)).Lookup("json")
		switch field := s.Field(i); {
		case field.Embedded() && ours(field.Type()) != nil:
			m, f := members(field.Type(), append(within, named))
			methods, fields = methods+m, fields+f
		case !tagged || key == "-":
			fields++
		}
	}
	return methods, fields
}

// ours returns the type of this module that t is or points to; nil if there is none.
func ours(t types.Type) *types.Named {
	if pointer, ok := types.Unalias(t).(*types.Pointer); ok {
		t = pointer.Elem()
	}
	if named, ok := types.Unalias(t).(*types.Named); ok && named.Obj().Pkg() != nil && strings.HasPrefix(named.Obj().Pkg().Path(), module) {
		return named
	}
	return nil
}

func TestExceededBudgetIsNoticed(t *testing.T) {
	for source, want := range map[string]string{
		"type a struct{ x, y int }; func (a) f() {}; func (*a) g() {}":                      "",
		"type a struct{ x, y, z int }":                                                      "a has 3 fields, over 2",
		"type a struct{ x, y int; Z int `json:\"z\"` }":                                     "",
		"type a int; func (a) f() {}; func (*a) g() {}; func (a) h() {}":                    "a has 3 methods, over 2",
		"type a struct{ *b; x int }; type b struct{ y, z int }":                             "a has 3 fields, over 2",
		"type a struct{ b }; type b int; func (a) f() {}; func (b) g() {}; func (b) h() {}": "a has 3 methods, over 2",
		"type a struct{ b }; type b interface{ f(); g() }; func (a) h() {}":                 "a has 3 methods, over 2",
		"type a struct{ x, y int; Z int `json:\"-\"` }":                                     "a has 3 fields, over 2",
		"type a struct{ *a }":              "",
		"func f() {\nf()\n// why\nf()\n}":  "",
		"func f() {\nif true {\nf()\n}\n}": "f has 3 lines, over 2",
		"\n\n\n\n\nvar x int":              "p.go has 6 lines, over 5",
	} {
		p := sample(t, map[string]string{"p.go": "package p; " + source})
		if got := strings.Join((budget{fileLines: 5, functionLines: 2, methods: 2, fields: 2}).exceeded(p), "; "); got != want {
			t.Errorf("%q: got %q, want %q", source, got, want)
		}
	}
}
