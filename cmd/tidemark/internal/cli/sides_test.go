package cli

import (
	"fmt"
	"strings"
	"testing"

	"tidemark/cmd/tidemark/internal/term"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

// The rows of directories in use may merge, but each directory and each guest stays on the screen.
func TestTwentyGuestsShareARowAndKeepTheirNames(t *testing.T) {
	t.Parallel()
	var splits overview.Splits
	for i := range 20 {
		splits = append(splits, overview.Mirror{Directory: fmt.Sprint("vms/d", i), Split: &api.Split{
			Ours:   api.SplitSide{Site: "east", Primary: true, UsersKnown: true},
			Theirs: api.SplitSide{Site: "west", Primary: true, UsersKnown: true, Users: []string{fmt.Sprint("guest g", i)}, Entries: 1, Bytes: 1 << 20},
		}})
	}
	splits[3].Split.Ours.Users = []string{"guest twin"}
	splits[5].Split.Theirs.Bytes = 1 << 30
	var out strings.Builder
	table := term.NewTable(&out, 120)
	sideRows(table, splitTitle, splits)
	if err := table.Flush(); err != nil {
		t.Fatal(err)
	}
	if lines := strings.Count(out.String(), "\n"); lines > 12 {
		t.Errorf("%d lines:\n%s", lines, &out)
	}
	words := strings.Join(strings.Fields(out.String()), " ")
	for i := range splits {
		want := fmt.Sprintf("vms/d%d (guest g%[1]d at west)", i)
		switch i {
		case 3:
			want = "vms/d3 guest twin - 0B guest g3 - 1MiB"
		case 5:
			want = "vms/d5 - - 0B guest g5 - 1GiB"
		}
		if !strings.Contains(words, want) {
			t.Errorf("%q is missing:\n%s", want, &out)
		}
	}
}
