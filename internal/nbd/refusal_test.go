package nbd_test

import (
	"context"
	"log/slog"
	"net"
	"sync/atomic"
	"testing"

	"tidemark/internal/base/fault"
	"tidemark/internal/nbd"
	"tidemark/internal/nbd/nbdtest"
	"tidemark/internal/nbd/wire"
)

func TestRefusedClientLearnsWhyAndDisplacesNoOther(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var refusing atomic.Bool
	s := nbd.New(nbd.Config{
		Exports: nbdtest.NewExports(newDisk()), Log: slog.New(slog.DiscardHandler), Limits: nbd.Limits{Handshakes: 1},
		Admit: func(net.Conn) error {
			if refusing.Load() {
				return fault.New(fault.Denied, "not you")
			}
			return nil
		},
		Private: func(context.Context, []byte) ([]byte, nbd.Device) { return []byte("secret"), nil },
	})
	ctx, stop := context.WithCancel(t.Context())
	r := &running{stop: stop, ended: make(chan error, 1)}
	go func() { r.ended <- s.Serve(ctx, l) }()
	defer r.wait(t)
	defer stop()

	admitted := dialPlain(t, "tcp", l.Addr().String())
	refusing.Store(true)
	refused := dialPlain(t, "tcp", l.Addr().String())
	for opt, data := range map[wire.Option][]byte{wire.OptList: nil, wire.OptInfo: export("disk"), wire.OptGo: export("disk")} {
		if got := refused.expect(wire.RepErrPolicy, opt, data); len(got) != 1 || got[0].data != "not you" {
			t.Errorf("option %v: %+v", opt, got)
		}
	}
	refused.expect(wire.RepErrUnsup, wire.OptPrivate, nil)
	admitted.expect(wire.RepAck, wire.OptGo, export("disk"))
}
