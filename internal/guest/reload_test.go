package guest

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"path"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"libvirt.org/go/libvirtxml"

	"tidemark/internal/base/fault"
	"tidemark/internal/guest/hypervisor"
	"tidemark/internal/guest/record"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/deviceproto"
)

var errKilled = errors.New("killed")

// savingGuest is a domain as libvirt saves and restores it.
type savingGuest struct {
	state      hypervisor.State
	xml        string
	saved      string    // the XML of its saved memory
	busyUntil  time.Time // of a save or a restore
	incomplete bool
	noted      bool
	boots      int

	checkErr, saveErr, editErr error
	startErrs                  []error
	afterCheck                 func()

	// The call with the number killAt takes effect, but its command hears no answer and makes no further call.
	calls, killAt int
}

func exposedGuest() *savingGuest {
	return &savingGuest{state: hypervisor.Running, xml: strings.Replace(webXML(), "<disk>", "<disk><driver name='qemu'/>", 1)}
}

func (g *savingGuest) call(effect func() error) error {
	if g.calls++; g.killAt > 0 && g.calls > g.killAt {
		return errKilled
	}
	if err := effect(); g.calls != g.killAt {
		return err
	}
	return errKilled
}

func (g *savingGuest) look(context.Context) (s reloadState, _ error) {
	err := g.call(func() (err error) {
		s.domain, err = parseDomain(cmp.Or(g.saved, g.xml))
		s.state, s.saved = g.state, g.saved != ""
		if time.Now().Before(g.busyUntil) {
			s.state, s.inTransit = hypervisor.Paused, true
		}
		if g.incomplete {
			s.unreadable = errors.New("save image is incomplete")
		}
		return err
	})
	return s, err
}

func (g *savingGuest) check(context.Context, domain) (ReloadCost, error) {
	if g.afterCheck != nil {
		defer g.afterCheck()
	}
	return ReloadCost{MemoryBytes: 1 << 30}, g.call(func() error { return g.checkErr })
}

func (g *savingGuest) setNote(_ context.Context, present bool) error {
	return g.call(func() error {
		g.noted = present
		return nil
	})
}

func (g *savingGuest) Save(context.Context) error {
	return g.call(func() error {
		if g.saveErr == nil {
			g.state, g.saved, g.busyUntil = hypervisor.Stopped, g.xml, time.Now().Add(3*statePollInterval)
		}
		return g.saveErr
	})
}

func (g *savingGuest) SetSavedXML(_ context.Context, xml string) error {
	return g.call(func() error {
		if g.editErr == nil {
			g.saved = xml
		}
		return g.editErr
	})
}

func (g *savingGuest) Start(ctx context.Context) error {
	return g.call(func() (err error) {
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case len(g.startErrs) > 0:
			err, g.startErrs = g.startErrs[0], g.startErrs[1:]
			return err
		case g.saved == "", g.incomplete:
			g.boots++
		}
		g.state, g.xml, g.saved, g.busyUntil = hypervisor.Running, cmp.Or(g.saved, g.xml), "", time.Now().Add(3*statePollInterval)
		return nil
	})
}

func (g *savingGuest) reload(ctx context.Context, dryRun bool) (ReloadResult, error) {
	r := reloader{guest: g, noted: g.noted, result: ReloadResult{Domain: "web", Outcome: Refused}}
	r.options = ReloadOptions{DryRun: dryRun, Announce: func(ReloadResult) {}}
	err := r.run(ctx)
	return r.result, err
}

func (g *savingGuest) isReloaded() bool {
	hasPolicy := strings.Contains(g.xml, `error_policy="stop"`) && OwnsPolicy(g.xml, "vda")
	return hasPolicy && g.state == hypervisor.Running && g.boots == 0 && !g.noted
}

// interrupted makes the guest one that a killed reload has saved.
func (g *savingGuest) interrupted() { g.state, g.saved, g.noted = hypervisor.Stopped, g.xml, true }

func TestKilledReloadIsFinished(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		for killAt := 1; ; killAt++ {
			g := exposedGuest()
			g.killAt = killAt
			if _, _ = g.reload(t.Context(), false); g.calls < killAt {
				return
			}
			g.killAt = 0
			if r, err := g.reload(t.Context(), false); err != nil || !g.isReloaded() {
				t.Fatalf("after a kill at call %d: %+v, %v: %+v", killAt, r, err, g)
			}
		}
	})
}

func TestWhatAReloadDoes(t *testing.T) {
	t.Parallel()
	const running, paused, stopped = hypervisor.Running, hypervisor.Paused, hypervisor.Stopped
	failure, refusal := errors.New("the cause"), errors.New("web "+notYet)
	for name, c := range map[string]struct {
		event   func(*savingGuest)
		outcome Outcome
		state   hypervisor.State
		says    string
		keeps   bool // its saved memory and the note
	}{
		"exposed":            {func(*savingGuest) {}, Reloaded, running, "", false},
		"an earlier report":  {func(g *savingGuest) { g.xml = withPolicy(g.xml, policyReport) }, Reloaded, running, "", false},
		"reloaded":           {func(g *savingGuest) { g.xml = withPolicy(g.xml, policyStop) }, NotExposed, running, "", false},
		"the user's policy":  {func(g *savingGuest) { g.xml = strings.Replace(g.xml, "name='qemu'", "error_policy='report'", 1) }, NotExposed, running, "", false},
		"off":                {func(g *savingGuest) { g.state = stopped }, NotExposed, stopped, "", false},
		"paused":             {func(g *savingGuest) { g.state = paused }, Refused, paused, "left alone", false},
		"paused meanwhile":   {func(g *savingGuest) { g.afterCheck = func() { g.state = paused } }, Refused, paused, "left alone", false},
		"saved by its user":  {func(g *savingGuest) { g.state, g.saved = stopped, g.xml }, Refused, stopped, "`virsh start web`", false},
		"a check fails":      {func(g *savingGuest) { g.checkErr = failure }, Refused, running, "the cause", false},
		"the save fails":     {func(g *savingGuest) { g.saveErr = failure }, Failed, running, shutDownInstead, false},
		"the edit fails":     {func(g *savingGuest) { g.editErr = failure }, Failed, running, "still exposed", false},
		"the restore fails":  {func(g *savingGuest) { g.startErrs = []error{failure} }, Failed, stopped, "tidemark guest reload web", true},
		"the hook waits":     {func(g *savingGuest) { g.startErrs = []error{refusal, refusal} }, Reloaded, running, "", false},
		"interrupted":        {(*savingGuest).interrupted, Reloaded, running, "", false},
		"an incomplete save": {func(g *savingGuest) { g.interrupted(); g.incomplete = true }, Failed, stopped, "--force-boot", true},
		"its memory is gone": {func(g *savingGuest) { g.interrupted(); g.saved = "" }, Failed, stopped, "no saved memory", false},
	} {
		synctest.Test(t, func(t *testing.T) {
			g := exposedGuest()
			c.event(g)
			r, err := g.reload(t.Context(), false)
			if r.Outcome != c.outcome || (err == nil) != (c.says == "") || (err != nil && !strings.Contains(err.Error(), c.says)) {
				t.Errorf("%s: %s and %v, want %s and %q", name, r.Outcome, err, c.outcome, c.says)
			}
			kept := g.noted && g.saved != ""
			if g.state != c.state || g.boots > 0 || kept != c.keeps || g.noted != c.keeps || (c.outcome == Reloaded && !g.isReloaded()) {
				t.Errorf("%s: the guest is left as %+v", name, g)
			}
		})
	}
}

func TestCtrlCDoesNotLeaveAGuestSaved(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), statePollInterval) // during the save
		defer cancel()
		g := exposedGuest()
		if _, err := g.reload(ctx, false); err != nil || !g.isReloaded() {
			t.Errorf("%v: %+v", err, g)
		}
	})
}

func TestDryRunOfAReloadChangesNothing(t *testing.T) {
	t.Parallel()
	for _, event := range []func(*savingGuest){func(*savingGuest) {}, (*savingGuest).interrupted} {
		g := exposedGuest()
		g.xml = strings.Replace(g.xml, "<os ", "<genid/><os ", 1)
		event(g)
		before := *g
		r, err := g.reload(t.Context(), true)
		changed := g.state != before.state || g.saved != before.saved || g.noted != before.noted
		if err != nil || r.Outcome != WouldReload || !r.NewGeneration || changed {
			t.Errorf("%+v, %v: %+v", r, err, g)
		}
	}
}

func TestReloadedXMLKeepsTheUsersPolicy(t *testing.T) {
	t.Parallel()
	const own = `<disk><driver error_policy='ignore'/><source protocol='nbd' name='vms/web/vdb'><host socket='/nbd'/></source><target dev='vdb'/></disk>`
	text := strings.NewReplacer("</devices>", own+"</devices>", "name='qemu'", "discard_no_unref='on'").Replace(exposedGuest().xml)
	text = reloadedXML(text)
	if !strings.Contains(text, own) || !strings.Contains(text, `policies="vda=stop"`) || strings.Contains(text, "discard_no_unref") {
		t.Error(text)
	}
}

// The hook's own answer is the reference.
func TestReloadForeseesTheHook(t *testing.T) {
	t.Parallel()
	change := func(h *hookHost, edit func(*record.Record)) {
		r := h.record()
		edit(&r)
		h.store(r)
	}
	for name, event := range map[string]func(h, other *hookHost){
		"nothing":        func(_, _ *hookHost) {},
		"another permit": func(_, other *hookHost) { other.takeOver() },
		"a migration":    func(h, _ *hookHost) { change(h, func(r *record.Record) { r.Incoming.Token = "OTHER" }) },
		"other firmware": func(h, _ *hookHost) { change(h, func(r *record.Record) { r.Firmware.TPM = []byte("older") }) },
		"a rollback":     func(h, _ *hookHost) { h.image.timeline = "second" },
	} {
		h, other := twoHookHosts(t)
		h.xml, h.image.timeline = strings.Replace(h.xml, "<os ", "<genid/><os ", 1), "first"
		h.must(h.call("prepare started"))
		event(h, other)
		live, err := parseDomain(h.xml)
		h.must(err)
		p, err := loadPermits(t.Context(), h.files, webUUID)
		h.must(err)
		dir := directory{images: []api.Image{{Image: "vda", Timeline: h.image.timeline}}}
		foreseen := dir.refuseRestore(live, h.record(), p)
		if refusal := h.call("restore prepare started"); (foreseen == nil) != (refusal == nil) || (refusal == nil) != (name == "nothing") {
			t.Errorf("%s: the check says %v, and the hook %v", name, foreseen, refusal)
		}
	}
}

// A note that stayed would let a reload restore what an operator saves later.
func TestAnyStartEndsTheNoteOfAReload(t *testing.T) {
	t.Parallel()
	h, _ := twoHookHosts(t)
	h.must(h.call("prepare started"))
	note := (&permits{uuid: webUUID}).noteFile(reloadNote)
	h.must(h.files.Touch(t.Context(), note))
	h.must(h.call("release restore prepare release"))
	if !h.files.exists(note) {
		t.Error("a failed restore has removed the note")
	}
	h.must(h.call("restore prepare started"))
	if h.files.exists(note) {
		t.Error("the note has outlasted the restore")
	}
}

func TestReloadRefusesALoss(t *testing.T) {
	t.Parallel()
	live, _ := parseDomain(webXML())
	dir, vda := directory{images: []api.Image{{Image: "vda"}, {Image: "other"}}}, []string{"vda"}
	for _, c := range []struct {
		client  api.KnownClient
		refused bool
	}{
		{api.KnownClient{Losses: vda}, true},
		{api.KnownClient{EvictedFrom: vda}, true},
		{api.KnownClient{EvictedFrom: vda, Superseded: vda}, false},
		{api.KnownClient{Losses: []string{"other"}}, false},
	} {
		if err := dir.refuseLosses(live, []api.KnownClient{c.client}); (err != nil) != c.refused {
			t.Errorf("%+v: %v", c.client, err)
		}
	}
}

func TestReloadAsksTheGateway(t *testing.T) {
	t.Parallel()
	live, _ := parseDomain(webXML())
	tethered := tethers{Disks: map[string]string{live.Disks[0].key(): ""}}
	for name, c := range map[string]struct {
		tethers      tethers
		awaited      []string
		peers, vouch error
		want         fault.Code
	}{
		"all is well":       {tethers: tethered},
		"it is down":        {peers: syscall.ECONNREFUSED, want: fault.NotReady},
		"only root may ask": {peers: fs.ErrPermission},
		"peers are awaited": {awaited: []string{"west"}, want: fault.NotReady},
		"the tether ended":  {tethers: tethered, vouch: never("evicted"), want: fault.Busy},
		"no tether yet":     {vouch: never("unknown")},
	} {
		err := refuseAtGateway(live, c.tethers, "", func(req deviceproto.Request) (deviceproto.Reply, error) {
			if req.Verb == deviceproto.Vouch {
				return deviceproto.Reply{}, c.vouch
			}
			return deviceproto.Reply{Awaited: &deviceproto.Awaited{Sites: c.awaited}}, c.peers
		})
		if fault.CodeOf(err) != c.want {
			t.Errorf("%s: %v, want %q", name, err, c.want)
		}
	}
}

func TestReloadHidesNoErrors(t *testing.T) {
	t.Parallel()
	live, _ := parseDomain(webXML())
	for name, refused := range map[string]bool{
		"":                              true,
		baselineName(webUUID, "vda", 0): true,
		baselineName(webUUID, "vda", 3): false,
		path.Base(errorsFile(webUUID)):  false,
	} {
		failed := map[string]uint64{live.Disks[0].Alias.Name: 3}
		if err := refuseUnnotedErrors(live, failed, []string{name}); (err != nil) != refused {
			t.Errorf("with the file %q: %v", name, err)
		}
	}
}

func TestUnsavableParts(t *testing.T) {
	t.Parallel()
	const invtsc = `<cpu><feature policy='require' name='invtsc'/></cpu>`
	for text, want := range map[string]string{
		`<devices><disk/><interface type='network'/></devices>`:                 "",
		`<devices><hostdev mode='subsystem' type='pci'/></devices>`:             "a device of the host",
		`<devices><interface type='hostdev'><source/></interface></devices>`:    "a device of the host",
		`<devices><filesystem><driver type='virtiofs'/></filesystem></devices>`: "a virtiofs share",
		`<devices><disk><transient/></disk></devices>`:                          "a transient disk",
		`<devices/>` + invtsc: "the CPU feature invtsc",
		`<devices/><clock><timer name='tsc' frequency='1000'/></clock>` + invtsc: "",
	} {
		var d libvirtxml.Domain
		if err := d.Unmarshal("<domain>" + text + "</domain>"); err != nil || unsavablePart(d) != want {
			t.Errorf("%s: %q and %v, want %q", text, unsavablePart(d), err, want)
		}
	}
}

func TestSavedMemoryLeavesTheReserve(t *testing.T) {
	t.Parallel()
	const gib = 1 << 30
	folder := hypervisor.Space{Total: 500 * gib, Free: 30 * gib}
	for node, want := range map[*api.Disk]uint64{
		nil: 28 * gib,
		{TotalBytes: 100 * gib, FreeBytes: 5 * gib}: 28 * gib, // another disk
		{TotalBytes: 500 * gib, FreeBytes: 5 * gib}: 3 * gib,  // root's blocks are of no use to the site
		{TotalBytes: 500 * gib, FreeBytes: gib}:     0,
	} {
		if got := roomToSave(folder, node); got != want {
			t.Errorf("%+v: %d, want %d", node, got, want)
		}
	}
}
