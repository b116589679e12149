package overview

import (
	"strings"
	"testing"

	"tidemark/internal/proto/api"
)

func TestManySingleMastersAreSummarised(t *testing.T) {
	names := SingleMasters([]api.Directory{{Name: "p/a", SingleMaster: true}, {Name: "p/b"}, {Name: "p/c", SingleMaster: true}, {Name: "p/d", SingleMaster: true}})
	text := SingleMasterText(names, 2).String()
	for _, want := range []string{"3 directories", "p/a, p/c and 1 more", "tidemark cluster set POOL/DIR --masters 3"} {
		if !strings.Contains(text, want) {
			t.Errorf("%q lacks %q", text, want)
		}
	}
}
