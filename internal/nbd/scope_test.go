package nbd_test

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"slices"
	"strings"
	"testing"

	"tidemark/internal/base/fault"
	"tidemark/internal/nbd"
	"tidemark/internal/nbd/nbdclient"
	"tidemark/internal/nbd/nbdtest"
	"tidemark/internal/nbd/wire"
)

func TestClientGetsOnlyItsScope(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	other := named("other")
	scope := func(export string) (bool, error) {
		if export != "own" && export != "iso" {
			return false, fault.New(fault.Denied, "not yours")
		}
		return export == "iso", nil
	}
	server := nbd.New(nbd.Config{
		Exports: nbdtest.NewExports(named("own"), named("iso"), other), Log: slog.New(slog.DiscardHandler),
		Confine: func(context.Context, net.Conn) nbd.Scope { return scope },
		Private: func(context.Context, []byte) ([]byte, nbd.Device) { return nil, nil },
	})
	ended := make(chan error)
	go func() { ended <- server.Serve(t.Context(), l) }()
	t.Cleanup(func() { <-ended })
	ctx, address := t.Context(), l.Addr().String()

	if names, err := nbdclient.List(ctx, "tcp", address); err != nil || !slices.Equal(names, []string{"iso", "own"}) {
		t.Errorf("it lists %q, %v", names, err)
	}
	for _, name := range []string{"other", "missing", ""} {
		_, err := nbdclient.Dial(ctx, "tcp", address, name)
		if refusal, ok := errors.AsType[*nbdclient.RefusedError](err); !ok || refusal.Reply != wire.RepErrPolicy || !strings.Contains(err.Error(), "not yours") {
			t.Errorf("%q: %v", name, err)
		}
	}
	if opened, _ := other.Sessions(); opened != 0 {
		t.Errorf("a refused export was opened %d times", opened)
	}
	if _, _, err := nbdclient.Private(ctx, "tcp", address, nil); err == nil {
		t.Error("the private option is answered")
	}

	// These clients ignore the flag, and query a writable export first.
	for name, want := range map[string]wire.Errno{"own": 0, "iso": wire.EPERM} {
		c := dialPlain(t, "tcp", address)
		c.expect(wire.RepAck, wire.OptInfo, export("own"))
		c.expect(wire.RepAck, wire.OptGo, export(name))
		c.request(wire.Request{Command: wire.CmdWrite, Cookie: 1, Length: 512}, make([]byte, 512))
		if got := c.errno(1); got != want {
			t.Errorf("a write to %s gives %v, want %v", name, got, want)
		}
	}
}
