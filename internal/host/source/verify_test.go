package source

import (
	"context"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/host"
)

// A comparison whose source stops gets not_ready, and retries with the copy's next host. One that takes too long gets a
// timeout.
func TestAnswerThatIsCutShort(t *testing.T) {
	v := verifier{source: Server{
		Catalog:   host.Catalog{Name: events.DirectoryName{Pool: "vms", Path: "/prod"}},
		Followers: allowing{}, Complete: func() bool { return true },
	}} // without a slot, every request waits
	stopped, stop := context.WithCancel(t.Context())
	stop()
	late, done := context.WithTimeout(t.Context(), 0)
	defer done()
	for want, ctx := range map[fault.Code]context.Context{fault.NotReady: stopped, fault.Timeout: late} {
		if _, err := v.admit(ctx, "site"); fault.CodeOf(err) != want {
			t.Errorf("%v, want %s", err, want)
		}
	}
}
