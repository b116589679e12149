package store

import (
	"encoding/hex"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/vfs"
)

// Other versions read the notes, and what a power loss leaves depends on the order of writes and syncs.
func TestNotesKeepTheirBytesAndSyncs(t *testing.T) {
	var ops []string
	fsys := vfs.NewFaulty(vfs.OS(), func(op vfs.Op) error {
		ops = append(ops, fmt.Sprint(op.Kind, " ", filepath.Base(op.Name)))
		return nil
	})
	dir := filepath.Join(memDir(t), "r")
	r := create1(t, fsys, dir)
	ops = nil
	did := func(err error, name, wantOps, wantBytes string) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		b, err := os.ReadFile(filepath.Join(dir, name))
		if got := strings.Join(ops, ", "); err != nil || got != wantOps || hex.EncodeToString(b) != wantBytes {
			t.Errorf("%q, %q (%v); want %q, %q", got, hex.EncodeToString(b), err, wantOps, wantBytes)
		}
		ops = nil
	}
	damage := func(asked, want uint64) error {
		seen, err := NoteDamage(fsys, dir, asked)
		if seen != want {
			t.Errorf("the damage was seen at request %d, not %d", seen, want)
		}
		return err
	}
	mark := events.Mark{Position: 1<<32 | 2, Chain: 0xabcdef}
	did(r.Notes().NoteSafe(mark, 3), "safe", "create safe, write safe", "03000000000000000200000001000000efcdab0000000000e2da0fb114156cba")
	did(r.Notes().NoteSafe(mark, 4), "safe", "write safe", "04000000000000000200000001000000efcdab0000000000e45939a91ee00fde")
	did(r.Notes().NoteDue(5), "due", "create due, write due, sync due, syncdir r", "05000000000000003d59c2d52d0bbe89")
	did(r.Notes().NoteDue(6), "due", "write due, sync due", "06000000000000000349a011341eed9a")
	did(r.ContinueBehind(7), "safe", "write due, sync due, write safe, sync safe", "07000000000000000200000001000000efcdab0000000000cdca4b5e088cbebc")
	did(r.Notes().ForgetDue(), "due", "write due, sync due", "00000000000000000000000000000000")
	did(r.Notes().ForgetDue(), "due", "", "00000000000000000000000000000000")
	did(damage(8, 8), "damaged", "create damaged, read damaged, write damaged, sync damaged, syncdir r", "08000000000000004e24ac59698cb4f2")
	did(damage(9, 8), "damaged", "create damaged, read damaged, syncdir r", "08000000000000004e24ac59698cb4f2")
	if err := os.Truncate(filepath.Join(dir, "damaged"), 15); err != nil {
		t.Fatal(err)
	}
	did(damage(9, 9), "damaged", "create damaged, read damaged, write damaged, sync damaged, syncdir r", "09000000000000008cc95d144a400cb1")
}
