//go:build medium || long

package jobs_test

import (
	"fmt"
	"testing"
	"time"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
)

func TestRestoreAndCloneShowTheMomentChosen(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	s := harness.StartSite(t, "east")
	s.CreateImage("vms/db/disk", "1MiB")
	s.Must("history", "set", "vms/db", "--keep", "48h")
	mark := harness.Query[api.NamedPoint](s, "mark", "vms/db", "then")
	tokyo := time.FixedZone("", 9*60*60)
	later := time.Now().In(tokyo).Format("2006-01-02 15:04:05.000000")
	want := fmt.Sprintf("%v (%s)", mark.Position, mark.Time.Time().In(tokyo).Format(time.RFC3339Nano))
	for _, args := range [][]string{
		{"clone", "vms/db", "--at", later, "vms/try"}, {"restore", "vms/db", "--at", later}, {"restore", "vms/db", "--at", "then"},
	} {
		r := harness.RunProgram(t, "env", nil, append([]string{"TZ=Asia/Tokyo", s.Program(), "--nats-url", s.URL(), "--timeout", "60s"}, args...)...)
		if r.Code != 0 || !harness.Contains(r.Stderr, want) {
			t.Errorf("want %s: %s", want, r)
		}
	}
}
