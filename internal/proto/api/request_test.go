package api_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

// Whatever exchange a request declares, its reply may exceed a message.
func TestEveryReplyIsPaged(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	nc := at.Bus.Conn()
	list := []string{strings.Repeat("x", int(nc.MaxPayload()))}
	tried := map[rpc.Exchange]bool{rpc.Each: true, rpc.Paced: true} // these are not answered with one reply
	for _, spec := range api.All() {
		if tried[spec.Exchange] {
			continue
		}
		tried[spec.Exchange] = true
		request := api.Request[api.Nothing, []string]{Name: fmt.Sprint("test.", spec.Exchange), Exchange: spec.Exchange}
		stop, err := rpc.Serve(t.Context(), nc, at.Log, request.Handle(func(context.Context, api.Nothing) ([]string, error) { return list, nil }))
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), sitetest.WaitTimeout)
		if got, err := request.Call(ctx, api.ToSite(nc), api.Nothing{}); err != nil || !slices.Equal(got, list) {
			t.Errorf("the exchange of %s loses a long list: %v", spec, err)
		}
		cancel()
		stop()
	}
}
