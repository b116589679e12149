package main

import (
	"strings"
	"testing"
)

func TestServeTellsOfItsFileSystem(t *testing.T) {
	t.Parallel()
	s := startServe(t, "--data", t.TempDir(), "--site", "east")
	s.stop(t)
	if log := s.log.String(); strings.Count(log, "probed the file system") != 1 || !strings.Contains(log, `"lacks":[]`) {
		t.Errorf("the log: %s", log)
	}
}
