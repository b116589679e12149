package admin

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"

	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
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

// serve answers a request with f, until the test ends. A request to a host is answered for the directory "d".
func serve(t *testing.T, at *sitetest.Site, request api.Spec, f func(context.Context) any) {
	t.Helper()
	subject := strings.Replace(request.Subject(), "*", "d", 1)
	stop, err := rpc.Serve(t.Context(), at.Bus.Conn(), at.Log, rpc.On(subject, func(ctx context.Context, _ any) (any, error) { return f(ctx), nil }))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(stop)
}

func TestOnlyACommandMayHaveBeenCarriedOut(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	host := (&Client{bus: at.Bus}).Host(api.Directory{ID: "d"})
	for request, command := range map[api.Spec]bool{
		api.ImageList.Spec: false, api.DirectoryList.Spec: false, api.ImageResize.Spec: true, api.ImageRemove.Spec: true, api.SnapRemove.Spec: true,
	} {
		ctx, cancel := context.WithCancel(t.Context())
		serve(t, at, request, func(serving context.Context) any {
			cancel()
			return <-serving.Done()
		})
		if err := api.Retyped[any, any](request).Do(ctx, host, api.Nothing{}); err == nil || errors.Is(err, rpc.ErrTaken) != command {
			t.Errorf("%s: %v", request, err)
		}
	}
}

func TestCommandWithALargeReplyRunsOnce(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	var runs atomic.Int32
	serve(t, at, api.ImageCreate.Spec, func(context.Context) any {
		runs.Add(1)
		return api.Image{Image: strings.Repeat("x", int(at.Bus.Conn().MaxPayload()))}
	})
	err := api.ImageCreate.Do(t.Context(), (&Client{bus: at.Bus}).Host(api.Directory{ID: "d"}), api.ImageCreateRequest{})
	if err != nil || runs.Load() != 1 {
		t.Errorf("%d runs: %v", runs.Load(), err)
	}
}
