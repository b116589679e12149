package site

import (
	"os"
	"path/filepath"
	"testing"

	"tidemark/internal/base/fault"
)

// A record that named another site would stop the node with advice that does not help.
func TestFlippedHomeIsDamagedOrUnchanged(t *testing.T) {
	dir, want := t.TempDir(), Home{Site: "ecbfb984c688c435", Name: "east", Number: 1342, Copies: true}
	if err := Remember(dir, Site{want.Site, want.Name, want.Number}, true); err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(dir, homeFile)
	text, err := os.ReadFile(file)
	for bit := 0; bit < 8*len(text) && err == nil; bit++ {
		text[bit/8] ^= 1 << (bit % 8)
		err = os.WriteFile(file, text, 0o600)
		if got, err := ReadHome(dir); got != want && fault.CodeOf(err) != fault.Corrupt {
			t.Fatalf("%s is read as %+v, %v", text, got, err)
		}
		text[bit/8] ^= 1 << (bit % 8)
	}
	if err != nil {
		t.Fatal(err)
	}
}
