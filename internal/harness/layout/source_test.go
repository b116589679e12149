//go:build medium || long

package layout

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"maps"
	"path/filepath"
	"slices"
	"sync"
	"testing"

	"golang.org/x/tools/go/packages"
)

var loadModule = sync.OnceValues(func() ([]*packages.Package, error) {
	return packages.Load(&packages.Config{Mode: packages.LoadSyntax}, module+"...")
})

// sources returns the module's packages, parsed and type-checked, without their tests.
func sources(t *testing.T) []*packages.Package {
	t.Helper()
	all, err := loadModule()
	if err != nil || packages.PrintErrors(all) > 0 || len(all) < 10 {
		t.Fatalf("the module does not load: %d packages, %v", len(all), err)
	}
	return all
}

// sample makes a package of files that import nothing.
func sample(t *testing.T, files map[string]string) *packages.Package {
	t.Helper()
	p := &packages.Package{Fset: token.NewFileSet(), TypesInfo: &types.Info{Uses: map[*ast.Ident]types.Object{}}}
	for _, name := range slices.Sorted(maps.Keys(files)) {
		file, err := parser.ParseFile(p.Fset, name, files[name], parser.ParseComments)
		if err != nil {
			t.Fatal(err)
		}
		p.Syntax = append(p.Syntax, file)
	}
	var err error
	if p.Types, err = new(types.Config).Check(module+"sample", p.Fset, p.Syntax, p.TypesInfo); err != nil {
		t.Fatal(err)
	}
	return p
}

func fileOf(p *packages.Package, at token.Pos) string { return filepath.Base(p.Fset.File(at).Name()) }
