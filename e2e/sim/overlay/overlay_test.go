package overlay

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestApply(t *testing.T) {
	root := t.TempDir()
	file := filepath.Join(root, "a.go")
	if err := os.WriteFile(file, []byte("package a\none\n\ntwo\ntwo\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct{ hunks, want, wantErr string }{
		{hunks: "@@ why\n-one\n+1\n\n two\n@@\n two\n two\n+three\n", want: "package a\n1\n\ntwo\ntwo\nthree\n"},
		{hunks: "@@\n-on\n", wantErr: "lacks"},
		{hunks: "@@\n-two\n", wantErr: "more than once"},
	} {
		files := Files{}
		err := files.Apply(root, []byte("-- a.go --\n"+c.hunks))
		if files[file] != c.want || (err == nil) != (c.wantErr == "") || err != nil && !strings.Contains(err.Error(), c.wantErr) {
			t.Errorf("%q gives %q, %v", c.hunks, files[file], err)
		}
	}
}

func TestAnotherGoIsRefused(t *testing.T) {
	for _, installed := range []string{"go1.26.0", "go1.28.0", "devel", goRelease + ".1"} { // the last has no sources
		if _, err := ofGo(installed, t.TempDir()); err == nil || !strings.Contains(err.Error(), "does not fit "+installed) {
			t.Errorf("%s: %v", installed, err)
		}
	}
}
