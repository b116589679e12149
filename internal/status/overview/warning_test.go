package overview

import (
	"io/fs"
	"os"
	"regexp"
	"strings"
	"testing"
)

// A warning that is written as a literal has no condition, so no metric, alert or event would report it.
func TestOnlyWarnMakesAWarning(t *testing.T) {
	root, literal := os.DirFS("../../.."), regexp.MustCompile(`[^\]\w](overview\.)?(Warning\{\s*(Rank|Attention)|Attention\{\s*What: [^}]*Do:)`)
	for _, top := range []string{"cmd", "internal", "services"} {
		err := fs.WalkDir(root, top, func(path string, _ fs.DirEntry, err error) error {
			if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") || path == "internal/status/overview/warning.go" {
				return err
			}
			text, err := fs.ReadFile(root, path)
			if found := literal.Find(text); found != nil {
				t.Errorf("%s: call overview.Warn in place of %s", path, found)
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
}
