package gateway

import (
	"context"
	"testing"

	"tidemark/events"
	"tidemark/internal/proto/clientproto"
	"tidemark/internal/proto/clienttable"
)

func TestFreezeTakesNoTetherForADevice(t *testing.T) {
	t.Parallel()
	for process, want := range map[int]bool{7: true, 0: false} {
		h := &hold{shared: true, guests: map[string]int{"process 7": 1}}
		env := &clientEnv{freezer: func(context.Context, []string, func(), <-chan struct{}) error { return nil }}
		l := &link{clientEnv: env, conn: muteConn(), holds: map[clienttable.Subject]*hold{h.Subject: h}}
		l.state.Mapped = []*mapping{{Process: process, hold: h}}
		l.mu.Lock()
		err := l.handleFreeze(clientproto.Freeze{Images: []events.ImageID{h.Image}}, nil)
		if begun := l.thaw != nil; err != nil || begun != want {
			t.Errorf("beside a mapping with process %d, the freeze begins: %t, want %t: %v", process, begun, want, err)
		}
		l.unlock()
	}
}
