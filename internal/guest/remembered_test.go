package guest

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"strings"
	"testing"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/guest/hypervisor"
	"tidemark/internal/nbd/nbdclient"
	"tidemark/internal/nbd/wire"
	"tidemark/internal/proto/deviceproto"
)

// hostWithRememberedStart returns a host that has refused to start web while its site was down, and another host.
func hostWithRememberedStart(t *testing.T) (a, b *hookHost) {
	t.Helper()
	a, b = twoHookHosts(t)
	a.must(a.files.write(definitionFolder+"/web.xml", nil))
	a.must(a.call("prepare started release"))
	a.image.down = true
	a.refuses(fault.NotReady, "prepare")
	a.image.down = false
	a.remembers("web")
	return a, b
}

func (h *hookHost) remembers(want string) {
	h.t.Helper()
	var got []string
	for _, s := range h.files.rememberedStarts() {
		got = append(got, s.Domain)
		if s.Failed {
			got = append(got, "failed")
		}
	}
	if strings.Join(got, " ") != want {
		h.t.Fatalf("remembered: %q, want %q", got, want)
	}
}

func TestHookRemembersOnlyStartsThatCanBeRepeated(t *testing.T) {
	a, b := hostWithRememberedStart(t)
	a.must(a.call("restore")) // from a file that the hook does not know
	a.image.down = true
	for _, operations := range []string{"prepare", "restore", "migrate prepare"} {
		a.refuses(fault.NotReady, operations)
		a.remembers("")
	}
	b.refuses(fault.Fenced, "prepare")
	b.remembers("")

	a.must(a.files.write(saveFolder+"/web.save", nil))
	a.refuses(fault.NotReady, "restore")
	a.must(a.files.remember(rememberedStart{Domain: "db's twin"}))
	a.refuses(fault.NotReady, "restore")
	a.remembers("web db's twin")
	a.image.down = false
	a.must(a.call("restore prepare"))
	a.remembers("db's twin")
}

func TestOnlyTheFirstOfManyAutostartsWaits(t *testing.T) {
	a, _ := hostWithRememberedStart(t)
	h := a.hook()
	h.domain.Name, h.domain.UUID = "web", webUUID
	a.must(h.enter(starting))
	waits := func(set, want time.Duration) {
		t.Helper()
		h.timeout = set
		if got := h.startTimeout(); got != want {
			t.Errorf("it waits %v, want %v", got, want)
		}
	}
	waits(HookTimeoutDefault, HookTimeoutDefault) // a second try
	a.must(a.files.forgetStart("web"))
	waits(HookTimeoutDefault, hurriedTimeout)
	waits(time.Hour, briefTimeout)
	a.must(a.files.Remove(t.Context(), gaveUpFile))
	waits(time.Hour, time.Hour)
}

func TestHookAwaitsPeersUnlessCommanded(t *testing.T) {
	a, _ := hostWithRememberedStart(t)
	a.image.awaited.Sites = []string{"west"}
	a.must(a.files.write(commandFile(webUUID), nil))
	a.must(os.Chtimes(a.files.path(commandFile(webUUID)), time.Time{}, time.Now().Add(-time.Hour)))
	a.refuses(fault.NotReady, "prepare") // that command was killed
	a.must(a.files.write(commandFile(webUUID), nil))
	a.must(a.call("prepare started release"))
	a.refuses(fault.NotReady, "restore")
	a.refuses(fault.NotReady, "prepare")
	if s := a.files.rememberedStarts()[0]; !s.ForPeers || !strings.Contains(s.Reason, "west") {
		t.Fatalf("remembered: %+v", s)
	}
	a.image.awaited.Sites, a.image.awaitedErr = nil, fault.New(fault.NotPrimary, "just replaced")
	a.refuses(fault.NotReady, "prepare")
	a.image.awaitedErr = fault.New(fault.Usage, "a gateway that lacks the request")
	a.refuses(fault.NotReady, "prepare")
	a.image.awaitedErr = fault.New(fault.Denied, "no gateway: %w", &nbdclient.RefusedError{Reply: wire.RepErrUnsup})
	a.must(a.call("prepare"))
	a.image.awaitedErr = fault.New(fault.Denied, "a gateway that stops: %w", &nbdclient.RefusedError{Reply: wire.RepErrShutdown})
	a.refuses(fault.NotReady, "prepare")
}

func TestPeerWaitFollowsTheSettings(t *testing.T) {
	for _, c := range []struct {
		settings string
		waited   time.Duration
		want     string
	}{
		{"", 0, "within 15 min"},
		{"", 15*time.Minute - time.Second, "within 1 min"},
		{"", 15 * time.Minute, ""},
		{"TIDEMARK_GUEST_PEER_WAIT=0", 0, ""},
		{"#TIDEMARK_GUEST_PEER_WAIT=0", 0, "within 15 min"},
		{"TIDEMARK_GUEST_PEER_WAIT=0\nTIDEMARK_GUEST_PEER_WAIT='1h'\n", 20 * time.Minute, "within 40 min"},
		{"TIDEMARK_GUEST_PEER_WAIT=soon", 0, "is ignored"},
		{`TIDEMARK_GUEST_NO_PEER_WAIT="vms/dns vms/web"`, 0, ""},
		{"TIDEMARK_GUEST_NO_PEER_WAIT=vms/web2", 0, "west may have"},
	} {
		got := peerWait(deviceproto.Awaited{Sites: []string{"west"}, For: c.waited}, c.settings, "vms/web")
		if !strings.Contains(got, c.want) || c.want == "" && got != "" {
			t.Errorf("%q after %v: %q, want %q", c.settings, c.waited, got, c.want)
		}
	}
}

// startFunc is a stopped domain.
type startFunc func() error

func (f startFunc) Start(context.Context) error                   { return f() }
func (startFunc) State(context.Context) (hypervisor.State, error) { return hypervisor.Stopped, nil }

func TestWatcherRepeatsARememberedStart(t *testing.T) {
	for name, c := range map[string]struct {
		meanwhile func(a, b *hookHost)
		failure   error
		starts    bool
		left      string
	}{
		"the site is back":   {starts: true},
		"qemu fails":         {failure: errors.New("no memory"), starts: true, left: "web failed"},
		"the site is away":   {meanwhile: func(a, _ *hookHost) { a.image.down = true }, left: "web"},
		"it is cancelled":    {meanwhile: func(a, _ *hookHost) { a.must(a.files.forgetStart("web")) }},
		"the permit is lost": {meanwhile: func(_, b *hookHost) { b.takeOver() }},
		"it has moved back":  {meanwhile: func(a, b *hookHost) { b.takeOver(); a.takeOver() }},
	} {
		t.Run(name, func(t *testing.T) {
			a, b := hostWithRememberedStart(t)
			r := &repeater{hook: *a.hook(), log: slog.New(slog.DiscardHandler)}
			r.refresh()
			r.queue[0].cancel = func() {}
			if c.meanwhile != nil {
				c.meanwhile(a, b)
			}
			d, err := parseDomain(a.xml)
			a.must(err)
			started := false
			r.attempt(t.Context(), r.queue[0], d, startFunc(func() error {
				started = true
				return errors.Join(a.call("prepare"), c.failure)
			}))
			a.remembers(c.left)
			if started != c.starts {
				t.Errorf("started: %v", started)
			}
		})
	}
}

func TestStartsKeepTheirOrderUnlessOneIsStuck(t *testing.T) {
	first, second, third, now := &queuedStart{}, &queuedStart{}, &queuedStart{}, time.Unix(1e9, 0)
	r := &repeater{queue: []*queuedStart{first, second, third}}
	for i, step := range []struct {
		after time.Duration
		start *queuedStart
		turn  bool
	}{
		{0, third, false},
		{time.Second, second, false},
		{orderGrace, third, false},
		{0, second, true},
		{orderGrace, third, false},
		{slowStart, third, true},
	} {
		now = now.Add(step.after)
		if got := r.takeTurn(step.start, now); got != step.turn {
			t.Fatalf("step %d: %v", i, got)
		}
	}
}
