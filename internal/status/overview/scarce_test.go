package overview

import (
	"fmt"
	"reflect"
	"strings"
	"syscall"
	"testing"

	"tidemark/internal/base/vfs"
	"tidemark/internal/proto/api"
)

// However many directories lack files, that is told once, with what raises the limit.
func TestTooManyFilesAreToldOnce(t *testing.T) {
	var found []Warning
	for _, name := range []string{"vms/a", "vms/b"} {
		why := vfs.Scarce(fmt.Errorf("open %s/meta.db: %w", name, syscall.EMFILE))
		found = append(found, LineOf(api.Directory{Name: name, State: Stalled, Error: why.Error() + "; `tidemark x` helps " + name}, nil).Worries()...)
	}
	other := Warning{Lagging, Attention{What: "vms/c"}}
	got := Sum(append([]Warning{other}, found...))
	if len(got) != 2 || got[0].Rank != Grave || !strings.Contains(got[0].Message, "this process may have") || !strings.Contains(got[0].Do, "LimitNOFILE") || !reflect.DeepEqual(got[1], other) {
		t.Errorf("%+v", got)
	}
}
