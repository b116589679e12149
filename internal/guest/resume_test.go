package guest

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/device"
	"tidemark/internal/guest/hypervisor"
	"tidemark/internal/proto/deviceproto"
	"tidemark/internal/status/condition"
)

// pausingGuest is a domain that pauses again after each resume, with its gateway.
type pausingGuest struct {
	*hookHost
	other   *hookHost
	state   hypervisor.State
	failed  string
	resumes int
	full    bool
	reply   deviceproto.Reply
	refusal error
	device  device.State
}

func (g *pausingGuest) State(context.Context) (hypervisor.State, error)      { return g.state, nil }
func (g *pausingGuest) FailedDisk(context.Context) (string, error)           { return g.failed, nil }
func (g *pausingGuest) XML(context.Context, hypervisor.View) (string, error) { return g.xml, nil }
func (*pausingGuest) SetClock(context.Context) error                         { return nil }

func (g *pausingGuest) Resume(context.Context) error {
	if g.resumes++; g.full {
		g.reply.Setbacks += "+"
	}
	return nil
}

func (g *pausingGuest) resumer() *resumer {
	return &resumer{
		log: slog.New(slog.DiscardHandler), files: g.files,
		ask: func(context.Context, string, deviceproto.Request) (deviceproto.Reply, error) {
			return g.reply, g.refusal
		},
		dial: func(context.Context, Label, string) (export, error) { return g.image, nil },
		devices: func(context.Context, string) ([]device.Device, error) {
			return []device.Device{{Image: "vms/web/vda", State: g.device}}, nil
		},
	}
}

// boot gives the guest a new process, which the watcher takes to be running.
func (g *pausingGuest) boot(process string, state hypervisor.State) {
	g.state = state
	g.must(g.files.write("/run/libvirt/qemu/web.pid", []byte(process)))
	d, err := parseDomain(g.xml)
	g.must(err)
	g.must(g.resumer().maintainRunning(g.t.Context(), &guestRun{}, g, d))
}

// watch makes the rounds of a new watcher, and returns its last trouble.
func (g *pausingGuest) watch(rounds int) condition.Name {
	var run guestRun
	for range rounds {
		g.must(g.resumer().maintainPaused(g.t.Context(), &run, g))
	}
	if t := run.trouble.Load(); t != nil {
		return t.Kind
	}
	return ""
}

func (g *pausingGuest) onDevice(state device.State) {
	g.device, g.xml = state, strings.Replace(g.xml, "protocol='nbd' name='", "dev='"+device.LinksDefault+"/", 1)
}

func TestWhichPausedGuestsAreResumed(t *testing.T) {
	t.Parallel()
	const rounds = triesMax + 2
	for name, c := range map[string]struct {
		event   func(*pausingGuest)
		resumes int
		want    condition.Name
	}{
		"a bad block":          {func(*pausingGuest) {}, triesMax, condition.GuestPausesAgain},
		"a full disk":          {func(g *pausingGuest) { g.full = true }, rounds, condition.GuestPaused},
		"qemu reconnects":      {func(g *pausingGuest) { g.reply.Detached = true }, rounds, condition.GuestPaused},
		"paused by a person":   {func(g *pausingGuest) { g.failed = "" }, 0, ""},
		"another disk's error": {func(g *pausingGuest) { g.failed = "vdb" }, 0, ""},
		"no site":              {func(g *pausingGuest) { g.refusal = context.DeadlineExceeded }, 0, condition.GuestPaused},
		"the permit has moved": {func(g *pausingGuest) { g.other.takeOver() }, 0, condition.GuestNotResumed},
		"tethered too late":    {func(g *pausingGuest) { g.boot("8", hypervisor.Paused) }, 0, condition.GuestNotResumed},
		"a device":             {func(g *pausingGuest) { g.full = true; g.onDevice(device.Connected) }, rounds, condition.GuestPaused},
		"a failed device":      {func(g *pausingGuest) { g.onDevice(device.Failed) }, 0, condition.GuestNotResumed},
		"a stored version in place of a tether": {func(g *pausingGuest) {
			g.must(g.files.write(tethersFile(webUUID), []byte(`{"process":7,"disks":{"vda ":"UUID 1.1"}}`)))
		}, 0, condition.GuestNotResumed},
		"a disk is switched": {func(g *pausingGuest) {
			g.xml = strings.Replace(g.xml, "<metadata>", `<metadata><move xmlns="urn:tidemark:move:1" stage="switching"/>`, 1)
		}, 0, condition.GuestPaused},
		"peers are awaited": {func(g *pausingGuest) {
			g.reply.Awaited = &deviceproto.Awaited{Sites: []string{"west"}}
		}, 0, condition.GuestPaused},
		"given up earlier": {func(g *pausingGuest) {
			g.refusal = never("evicted")
			g.watch(1)
			g.refusal = nil
		}, 0, condition.GuestNotResumed},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			g := &pausingGuest{failed: "vda"}
			g.hookHost, g.other = twoHookHosts(t)
			g.boot("7", hypervisor.Running)
			c.event(g)
			if got := g.watch(rounds); got != c.want || g.resumes != c.resumes {
				t.Errorf("%q after %d resumes, want %q after %d", got, g.resumes, c.want, c.resumes)
			}
		})
	}
}

func TestRunningGuestThatWouldNotBeResumedIsReported(t *testing.T) {
	t.Parallel()
	g := &pausingGuest{state: hypervisor.Running}
	g.hookHost, _ = twoHookHosts(t)
	g.must(g.files.write("/run/libvirt/qemu/web.pid", []byte("7")))
	var run guestRun
	for _, step := range []struct {
		name, policy string
		refusal      error
		want         bool
	}{
		{"it cannot pause", policyReport, never("unknown process"), false},
		{"the tether is refused", policyStop, never("unknown process"), true},
		{"the tether gets no answer", policyStop, context.DeadlineExceeded, true},
		{"the tether is made", policyStop, nil, false},
		{"the gateway restarts", policyStop, context.DeadlineExceeded, false},
		{"the tether has ended", policyStop, never("another writer"), true},
		{"the gateway restarts again", policyStop, context.DeadlineExceeded, true},
	} {
		d, err := parseDomain(strings.Replace(g.xml, "<disk>", "<disk><driver error_policy='"+step.policy+"'/>", 1))
		g.must(err)
		g.refusal, run.nextTether = step.refusal, time.Time{}
		err = g.resumer().maintainRunning(t.Context(), &run, g, d)
		if got := run.untethered.Load(); (got != nil) != step.want {
			t.Errorf("%s: %+v (%v)", step.name, got, err)
		}
	}
}

func TestOnlyABootEndsTheNoteOfErrors(t *testing.T) {
	t.Parallel()
	h, _ := twoHookHosts(t)
	h.must(h.call("prepare started"))
	for calls, stays := range map[string]bool{"release restore prepare started": true, "release prepare started": false} {
		h.must(h.files.Touch(t.Context(), errorsFile(webUUID)))
		if h.must(h.call(calls)); h.files.exists(errorsFile(webUUID)) != stays {
			t.Errorf("%s: the note stays: %t, want %t", calls, !stays, stays)
		}
	}
}

func TestGivenUpGuestBootsButIsNotRestored(t *testing.T) {
	t.Parallel()
	h, _ := twoHookHosts(t)
	h.must(h.call("prepare started"))
	h.must(h.files.storeTethers(webUUID, tethers{Disks: map[string]string{}, Never: "evicted"}))
	h.image.losses = map[string]int{"vda": 1}
	h.refuses(fault.Busy, "release restore")
	h.must(h.call("prepare started"))
	if c := h.files.lastTethers(webUUID); h.image.losses["vda"] != 0 || c.Never != "" {
		t.Errorf("after a boot: losses %v, tethers %+v", h.image.losses, c)
	}
}
