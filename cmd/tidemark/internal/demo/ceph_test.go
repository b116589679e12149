package demo

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tidemark/cmd/tidemark/internal/compare"
)

// Like the real ones, the commands of this Ceph wait for their monitor for ever.
func TestACephThatDiesSaysWhyAndLeavesNothing(t *testing.T) {
	const script = `#!/bin/sh
case "$*" in
*--mkfs) test -f "$CEPH_CONF" -a -z "$CEPH_ARGS" ;;
*--foreground) echo unable to bind >&2; exit 1 ;;
*) exec tail -f /dev/null ;;
esac
`
	t.Setenv("CEPH_ARGS", "--cluster real")
	program, dir := filepath.Join(t.TempDir(), "ceph-mon"), t.TempDir()
	if err := os.WriteFile(program, []byte(script), 0o700); err != nil {
		t.Fatal(err)
	}
	bed, err := newTestbed(dir, compare.Plan{}, nil, nil, &compare.Ceph{Monitor: program, Admin: program})
	if err != nil {
		t.Fatal(err)
	}
	_, err = bed.start(t.Context(), compare.State{Ceph: true})
	if err == nil || !strings.Contains(err.Error(), "ceph-mon.a has ended") || !strings.Contains(err.Error(), "unable to bind") {
		t.Errorf("got %v", err)
	}
	err = bed.close()
	if left, _ := os.ReadDir(dir); err != nil || len(left) > 0 {
		t.Errorf("%v, and %v is left", err, left)
	}
}
