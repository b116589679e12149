package guest

import (
	"testing"

	"tidemark/internal/guest/record"
)

func TestStartFromABackupGivesUpNoWrites(t *testing.T) {
	backedUp := record.Record{DirectoryID: "d", Permit: record.Permit{Epoch: 1, Token: "A"}}
	for name, c := range map[string]struct {
		permits []string
		refused bool
	}{
		"killed after the definition":     {nil, false},
		"killed after the permit's file":  {[]string{"u.2.B"}, false},
		"killed at the guest's old host":  {[]string{"u.1.A", "u.1.A.base"}, false},
		"it has run with another scratch": {[]string{"u.2.B", "u.2.B.base"}, true},
	} {
		s := &starter{host: Host{Gateway: "/s"}, options: StartOptions{Backup: "latest"}, permits: &permits{uuid: "u", names: c.permits}}
		s.local.Metadata.Label = s.label()
		if err := s.checkScratch(backedUp); (err != nil) != c.refused {
			t.Errorf("%s: %v", name, err)
		}
	}
}
