package cli

import (
	"strings"
	"testing"

	"tidemark/cmd/tidemark/internal/term"
	"tidemark/internal/proto/api"
)

// A resync is advised only while the source is not known to be damaged.
func TestVerificationNamesTheDamagedSide(t *testing.T) {
	for side, want := range map[api.DamagedSide]struct {
		text   string
		resync bool
	}{
		api.DamagedReplica: {"this replica", true}, api.DamagedSource: {"the source", false},
		api.DamagedBoth: {"both", false}, api.DamagedUnknown: {"unknown", true}, "": {"unknown", true},
	} {
		v := api.Verified{Mismatches: []api.Mismatch{{Image: "disk0", Blocks: 1, Damaged: side}}, MismatchesTotal: 1}
		var out strings.Builder
		rows := term.NewTable(&out, 0)
		verifiedRows(rows, v)
		if err := rows.Flush(); err != nil || !strings.Contains(out.String(), "  "+want.text) {
			t.Errorf("%q: %v\n%s", side, err, out.String())
		}
		if err := verifiedError("vms/a", v); err == nil || strings.Contains(err.Error(), "mirror resync") != want.resync {
			t.Errorf("%q: %v", side, err)
		}
	}
}
