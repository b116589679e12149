package admin

import (
	"testing"

	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
)

// A caller that got no answers would report that the directories have no images and no jobs.
func TestCallHostsReportsAConnectionError(t *testing.T) {
	dirs := []api.Directory{{Name: "vms/a"}, {Name: "vms/b"}}
	answers := CallHosts(t.Context(), New(Config{URL: "no URL"}), dirs, api.ImageList)
	if len(answers) != len(dirs) {
		t.Fatalf("%d answers for %d directories", len(answers), len(dirs))
	}
	for i, a := range answers {
		if a.Directory.Name != dirs[i].Name || fault.CodeOf(a.Err) != fault.Usage {
			t.Errorf("%s: %+v", dirs[i].Name, a)
		}
	}
}
