package follow

import (
	"context"
	"testing"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

// While a copying asks its source for nothing, because all is here, it has the source go on
// holding its layers together.
func TestHoldIsRenewedWhileNothingIsAskedFor(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	asked := make(chan uint64)
	stop, err := rpc.Serve(t.Context(), at.Bus.Conn(), at.Log,
		rpc.On(api.HostSubject(eastID, api.SyncObjects), func(ctx context.Context, r api.SyncObjectsRequest) (api.SyncObjectsReply, error) {
			select {
			case asked <- r.Hold:
			case <-ctx.Done():
			}
			return api.SyncObjectsReply{}, fault.New(fault.NotFound, "there is no such layer")
		}))
	if err != nil {
		t.Fatal(err)
	}
	defer stop()
	run := &objectCopier{source: sourceAt(at)}
	run.source.Registration.Hold = 7
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		run.renewHold(ctx, time.Millisecond)
	}()
	for range 3 {
		if hold := <-asked; hold != 7 {
			t.Errorf("hold %d is renewed", hold)
		}
	}
	cancel()
	<-ended
}
