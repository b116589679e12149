//go:build medium || long

package layout

import (
	"fmt"
	"strings"
	"testing"

	"golang.org/x/tools/go/packages"
)

func TestBudgets(t *testing.T) {
	for _, p := range sources(t) {
		for _, over := range filesOver(p, 900) {
			t.Errorf("%s: %s", p.PkgPath, over)
		}
	}
}

// filesOver names the files of a package that have too many lines.
func filesOver(p *packages.Package, most int) (found []string) {
	for _, file := range p.Syntax {
		if lines := p.Fset.File(file.Pos()).LineCount(); lines > most {
			found = append(found, fmt.Sprintf("%s has %d lines, over %d", fileOf(p, file.Pos()), lines, most))
		}
	}
	return found
}

func TestExceededBudgetIsNoticed(t *testing.T) {
	for source, want := range map[string]string{
		"\n\n\n\nvar x int":   "",
		"\n\n\n\n\nvar x int": "p.go has 6 lines, over 5",
	} {
		p := sample(t, map[string]string{"p.go": "package p; " + source})
		if got := strings.Join(filesOver(p, 5), "; "); got != want {
			t.Errorf("%q: got %q, want %q", source, got, want)
		}
	}
}
