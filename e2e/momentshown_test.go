package e2e_test

import (
	"fmt"
	"testing"
	"time"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
)

func TestRestoreAndCloneShowTheMomentChosen(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	s := startSite(t, "east")
	s.createImage("vms/db/disk", "1MiB")
	s.must("history", "set", "vms/db", "--keep", "48h")
	mark := query[api.NamedPoint](s, "mark", "vms/db", "then")
	tokyo := time.FixedZone("", 9*60*60)
	later := time.Now().In(tokyo).Format("2006-01-02 15:04:05.000000")
	want := fmt.Sprintf("%v (%s)", mark.Position, mark.Time.Time().In(tokyo).Format(time.RFC3339Nano))
	for _, args := range [][]string{
		{"clone", "vms/db", "--at", later, "vms/try"}, {"restore", "vms/db", "--at", later}, {"restore", "vms/db", "--at", "then"},
	} {
		r := runProgram(t, "env", nil, append([]string{"TZ=Asia/Tokyo", s.program(), "--nats-url", s.url(), "--timeout", "60s"}, args...)...)
		if r.code != 0 || !contains(r.stderr, want) {
			t.Errorf("want %s: %s", want, r)
		}
	}
}
