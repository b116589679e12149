package harness

import (
	"encoding/json"
	"path/filepath"
	"testing"

	"tidemark/internal/salvage"
)

// Salvaged exports an image, and returns the file, which need not exist.
func Salvaged(t *testing.T, data, image string, flags ...string) (file string, _ Result) {
	t.Helper()
	file = filepath.Join(t.TempDir(), "out")
	return file, RunCommand(t, nil, append([]string{"salvage", "export", data, image, file, "-o", "json"}, flags...)...)
}

func MustSalvage(t *testing.T, data, image string, flags ...string) (done salvage.Result) {
	t.Helper()
	if _, r := Salvaged(t, data, image, flags...); r.Code != 0 || json.Unmarshal([]byte(r.Stdout), &done) != nil {
		t.Fatal(r)
	}
	return done
}
