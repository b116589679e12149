//go:build long

package e2e_test

import (
	"bytes"
	"context"
	"errors"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/auth/grants"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/condition"
	"tidemark/internal/status/overview"
	"tidemark/services/journal"
)

// drillSender sends the requests of the drills of the plan "nightly", without a hypervisor.
type drillSender struct {
	t  *testing.T
	at *site
	nc *nats.Conn
}

// drillSender invites a key in the role drill, if the site requires keys.
func (s *site) drillSender(t *testing.T) drillSender {
	t.Helper()
	d := drillSender{t: t, at: s}
	var err error
	if s.creds == "" {
		d.nc, err = nats.Connect(s.url())
		t.Cleanup(d.nc.Close)
	} else {
		d.nc, err = s.invite(t, "drill").connect(t, s)
	}
	d.must(err)
	return d
}

func (d drillSender) must(err error) {
	d.t.Helper()
	if err != nil {
		d.t.Fatal(err)
	}
}

// Send implements [api.Target] for the site's services.
func (d drillSender) Send(ctx context.Context, call api.Call) error {
	ctx, cancel := context.WithTimeout(ctx, waitTimeout)
	defer cancel()
	return api.ToSite(d.nc).Send(ctx, call)
}

func (d drillSender) begin(limit, overdueAfter time.Duration) {
	d.t.Helper()
	d.must(api.DrillBegin.Do(d.t.Context(), d, api.DrillBeginRequest{Plan: "nightly", Limit: limit, OverdueAfter: overdueAfter}))
}

func (d drillSender) end(up int, detail string) {
	d.t.Helper()
	result := events.DrillResult{Passed: up == 2, Guests: 2, Up: up, Seconds: 42, Detail: detail}
	d.must(api.DrillEnd.Do(d.t.Context(), d, api.DrillEndRequest{Plan: "nightly", DrillResult: result}))
}

func (d drillSender) clone(dir string) api.Directory {
	d.t.Helper()
	ctx, r := d.t.Context(), api.DrillCloneRequest{Plan: "nightly", Source: directoryID(d.at, dir)}
	await(d.t, waitTimeout, "the history has begun", func() (err error) {
		r.At, err = api.PastFind.Call(ctx, api.ToHost(d.nc, r.Source), api.PointInTime{})
		return err
	})
	clone, err := api.DrillClone.Call(ctx, d, r)
	d.must(err)
	await(d.t, waitTimeout, "the clone is built", func() error {
		now, err := api.DirectoryResolve.Call(ctx, d, events.DirectoryName{Pool: clone.Pool, Path: clone.Path})
		return errors.Join(err, unless(now.State == overview.Mapped, "%+v", now))
	})
	return clone
}

func (d drillSender) remove(clone api.Directory) {
	d.t.Helper()
	d.must(api.DrillRemove.Do(d.t.Context(), d, api.DrillRemoveRequest{Plan: "nightly", ID: clone.ID}))
	await(d.t, waitTimeout, "the clone is gone", func() error {
		site, err := api.SiteInfo.Call(d.t.Context(), d, api.Nothing{})
		return errors.Join(err, unless(len(site.DrillClones()) == 0, "%+v", site.Drills))
	})
}

// createDrillable makes vms/a as `guest protect` does.
func (s *site) createDrillable() {
	s.t.Helper()
	s.createImage("vms/a/disk", "256MiB")
	s.createImage("vms/a/"+api.GuestImage, "1MiB")
	s.must("history", "set", "vms/a", "--keep", "1h")
	s.put("vms/a/disk", 0, textBlock("real"))
	s.put("vms/a/"+api.GuestImage, 0, textBlock("record"))
}

type drillStatus struct {
	Attention  []overview.Attention
	Protection []overview.PoolProtection
	Drills     []api.PlanDrills
}

// The replica is cloned just after its first sync, while its primary is idle.
func TestDrillClonesTouchNothingElse(t *testing.T) {
	t.Parallel()
	east, west := pair(t)
	east.createDrillable()
	for _, s := range []*site{west, east} {
		s.must("mirror", "add", "vms/...")
		s.must("schedule", "create", "vms/...", "all", leapDay)
	}
	awaitLevel(t, east, west, "vms/a")
	address := sitetest.FreeAddress(t)
	g := startGateway(t, []string{east.url(), west.url()}, "--http", address)
	for at, other := range map[*site]*site{west: east, east: west} {
		d := at.drillSender(t)
		d.begin(0, 0)
		clone := d.clone("vms/a")
		d.must(g.exports().hasWrite(clone.Name+"/disk", acknowledgedWrite{data: textBlock("real")}))
		guest := g.dial(clone.Name + "/disk")
		d.must(guest.WriteAt(t.Context(), textBlock("drill"), 0, false))
		d.must(at.hasWrite("vms/a/disk", acknowledgedWrite{data: textBlock("real")}))

		status := query[drillStatus](at, "status")
		if p := status.Protection[0]; p.Directories != 1 || p.Copies.Directories != 1 || len(status.Drills[0].Clones) != 1 {
			t.Errorf("%s: %+v", at.name, status)
		}
		if s, err := api.DirectoryStatus.Call(t.Context(), api.ToHost(d.nc, clone.ID), api.Nothing{}); err != nil || len(s.Schedules) > 0 || s.Mirrored {
			t.Errorf("the clone: %+v, %v", s, err)
		}
		for _, out := range []string{east.must("snap", "create", "vms/...@"+at.name), other.must("mirror", "available", "vms"), west.must("failover", "vms", "--dry-run")} {
			if contains(out, "drill") {
				t.Error(out)
			}
		}
		if err := api.SharedResolve.At("vms").Do(t.Context(), d, events.DirectoryName{Pool: "vms", Path: clone.Path}); fault.CodeOf(err) != fault.NotFound {
			t.Errorf("a peer that asks for it by name: %v", err)
		}
		if out := at.must("df", "vms"); !contains(out, clone.Name) {
			t.Errorf("its space is not shown:\n%s", out)
		}
		hangUp(guest) // as a guest that is destroyed, for which the gateway reserves the image
		d.remove(clone)
	}
	await(t, waitTimeout, "the gateway has forgotten the clones", func() error {
		links, err := filepath.Glob(filepath.Join(g.data(), "*", "*")) // logs, refused ones, and histories
		metrics, httpErr := httpText(address, "/metrics")
		return errors.Join(err, httpErr, unless(len(links) == 0 && !contains(metrics, "drill-"), "%v\n%s", links, metrics))
	})
}

func TestDrillAtAClusterThatLosesTheClonesNode(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "west")
	c.start(c.nodes...)
	c.nodes[0].createDrillable()
	c.keepThrice("vms/a")
	owner := c.owner("vms/a/disk", c.nodes...)
	others := c.but(owner)
	d := others[0].drillSender(t)
	d.begin(0, 0)
	clone := d.clone("vms/a")
	if out := others[0].run("status"); contains(out.stdout+out.stderr, "drill-") {
		t.Error(out)
	}
	owner.kill()
	owner = c.owner("vms/a/disk", others...)
	d.remove(clone)
	clone = d.clone("vms/a")
	d.must(owner.hasWrite(clone.Name+"/disk", acknowledgedWrite{data: textBlock("real")}))
	d.remove(clone)
}

func TestDrillAfterARestoreOfTheSitesArchive(t *testing.T) {
	t.Parallel()
	s := startSite(t, "west")
	s.createDrillable()
	d := s.drillSender(t)
	clone := d.clone("vms/a")
	d.end(2, "")
	s.terminate()
	restore := s.backUp(t)
	s.start()
	s.drillSender(t).remove(clone)
	s.terminate()
	restore()
	s.start()
	if got := query[drillStatus](s, "status").Drills; len(got) != 1 || !got[0].Last.Passed || len(got[0].Clones) != 1 {
		t.Errorf("%+v", got)
	}
	d = s.drillSender(t)
	d.remove(clone)
	d.must(s.hasWrite(d.clone("vms/a").Name+"/disk", acknowledgedWrite{data: textBlock("real")}))
}

// No hook can vouch for a record, and none needs to.
func TestGuestsRecordDoesNotPreventAFreeze(t *testing.T) {
	t.Parallel()
	s := startSite(t, "east")
	s.createImage("vms/a/disk", "1MiB")
	s.createImage("vms/a/"+api.GuestImage, "1MiB")
	writer := s.dial("vms/a/" + api.GuestImage)
	defer hangUp(writer)
	if err := writer.WriteAt(t.Context(), textBlock("record"), 0, true); err != nil {
		t.Fatal(err)
	}
	s.must("snap", "create", "vms/a@frozen", "--freeze")
}

func TestDrillLeavesSpaceForMirroring(t *testing.T) {
	t.Parallel()
	sitetest.SetTimeouts(t, func(to *journal.Timeouts) { to.Full = 3 * time.Second })
	east, west := startSite(t, "east"), newSite(t, "west")
	west.onDisk("256")
	west.start()
	peers(t, "vms", east, west)
	east.createDrillable()
	west.must("mirror", "add", "vms/a")
	awaitLevel(t, east, west, "vms/a")
	d := west.drillSender(t)
	clone := d.clone("vms/a")
	guest := west.dial(clone.Name + "/disk")
	defer hangUp(guest)
	var err error
	for n := uint64(0); err == nil; n++ {
		err = guest.WriteAt(t.Context(), incompressible(1<<20), n<<20, true)
	}
	if !contains(err.Error(), "ENOSPC") {
		t.Errorf("the drill's guest gets %v", err)
	}
	east.put("vms/a/disk", 0, incompressible(4<<20))
	east.createWritten("vms/b/disk")
	west.must("mirror", "add", "vms/b") // a first sync stops earlier than following does
	awaitLevel(t, east, west, "vms/a")
	awaitLevel(t, east, west, "vms/b")
	d.remove(clone)
}

func TestDrillKeyIsConfined(t *testing.T) {
	t.Parallel()
	t.Run("built-in NATS", func(t *testing.T) {
		t.Parallel()
		cert, key := certify(t)
		drillKeyIsConfined(t, guardedSite(t, "west", cert, key))
	})
	t.Run("external NATS", func(t *testing.T) {
		t.Parallel()
		west := installWithTLS(t, "west")
		trustEachOther(west)
		west.startAll()
		drillKeyIsConfined(t, west.site)
		west.stopAll()
	})
}

func drillKeyIsConfined(t *testing.T, s *site) {
	t.Helper()
	s.createDrillable()
	s.must("clone", "vms/a", "--at", "now", "vms/drill-0123abcd/a") // only its name is that of a drill's clone
	ctx, d := t.Context(), s.drillSender(t)
	d.begin(0, 0)
	clone, source := d.clone("vms/a"), directoryID(s, "vms/a")
	write := api.GuestData{Data: bytes.Repeat([]byte("d"), api.GuestBytesMax)}
	d.must(api.GuestWrite.Do(ctx, api.ToHost(d.nc, clone.ID), write))
	refusals := []error{api.DrillRemove.Do(ctx, d, api.DrillRemoveRequest{Plan: "other", ID: clone.ID})}
	for _, id := range []events.DirectoryID{source, directoryID(s, "vms/drill-0123abcd/a")} {
		refusals = append(refusals, api.GuestWrite.Do(ctx, api.ToHost(d.nc, id), write),
			api.DrillRemove.Do(ctx, d, api.DrillRemoveRequest{Plan: "nightly", ID: id}), api.DrillRemove.Do(ctx, d, api.DrillRemoveRequest{ID: id}))
	}
	for i, err := range refusals {
		if fault.CodeOf(err) != fault.Denied {
			t.Errorf("request %d: %v", i, err)
		}
	}
	for id, want := range map[events.DirectoryID][]byte{source: textBlock("record"), clone.ID: write.Data} {
		if got, err := api.GuestRead.Call(ctx, api.ToHost(d.nc, id), api.ByteRange{Length: uint64(len(want))}); err != nil || !bytes.Equal(got.Data, want) {
			t.Errorf("the record of %s: %.20q, %v", id, got.Data, err)
		}
		if api.GuestRead.Do(ctx, api.ToHost(d.nc, id), api.ByteRange{Offset: 1<<64 - 1, Length: 2}) == nil {
			t.Error("a read beyond the record succeeds")
		}
	}
	d.nc.SetErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}) // the default prints each refusal
	refusedAll(t, d.nc, forbiddenToDrills(s.name, source)...)
	d.remove(clone)
	d.end(2, "")
}

// forbiddenToDrills returns every request, and every subject of another user, except a monitor's and those named here.
func forbiddenToDrills(site string, id events.DirectoryID) (subjects []string) {
	allowed := append(grants.Monitor(site).Publish, api.VaultList.Subject(), api.ReportSubjects(events.ServiceJournal), api.ReportSubjects(events.ServiceReplayer),
		api.DrillBegin.Subject(), api.DrillEnd.Subject(), api.DrillClone.Subject(), api.DrillRemove.Subject(), api.GuestRead.Subject(), api.GuestWrite.Subject())
	others := grants.Join("", grants.Service(site, grants.Node), grants.Operator(site), grants.Driver(site), grants.Grant{Publish: lists.Map(api.All(), api.Spec.Subject)})
	for _, subject := range others.Publish {
		if !slices.Contains(allowed, subject) {
			subjects = append(subjects, strings.NewReplacer("*", string(id), ">", "x").Replace(subject))
		}
	}
	return subjects
}

func TestDrillsBesideThirdRelease(t *testing.T) {
	t.Parallel()
	s := startSite(t, "west")
	s.createDrillable()
	d := s.drillSender(t)
	clone := d.clone("vms/a")
	d.end(2, "")

	older := newSite(t, "west")
	older.binary = thirdRelease.program(t)
	node := older.serve("older", "--node", "older", "--services", "replayer", "--nats-url", s.url(), "--http", "")
	node.awaitReady(t)
	await(t, waitTimeout, "a drill is refused", func() error {
		err := api.DrillEnd.Do(t.Context(), d, api.DrillEndRequest{Plan: "other"})
		return unless(err != nil && contains(err.Error(), "node older"), "%v", err)
	})
	node.stop(t)

	for _, binary := range []string{older.binary, tidemark} { // a roll-back skips the records, and keeps them
		s.terminate()
		s.binary = binary
		s.start()
		s.put("vms/a/disk", 0, textBlock("later"))
	}
	if got := query[drillStatus](s, "status").Drills; len(got) == 0 || !got[0].Last.Passed || len(got[0].Clones) != 1 {
		t.Errorf("%+v", got)
	}
	s.drillSender(t).remove(clone)
}

func TestConditionsOfDrills(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	const plan = "plan nightly"
	s := startSite(t, "west")
	s.createDrillable()
	o, d := observe(t, s), s.drillSender(t)
	d.end(1, "<script>db\x1b[2J\nis down")
	o.expect(condition.DrillFailed, plan)
	page, pageErr := httpText(s.http, "/")
	metrics, err := httpText(s.http, "/metrics")
	d.must(errors.Join(pageErr, err))
	for want, in := range map[string]string{
		"&lt;script&gt;db [2J is down": page, `tidemark_drill_passed{plan="nightly",site="west"} 0`: metrics,
		"drills: nightly failed": s.must("status"), "1 of 2 guests came up": strings.Join(s.lifecycle("drill_failed"), ""),
	} {
		if !contains(in, want) {
			t.Errorf("no %q in %s", want, in)
		}
	}
	o.remedy(condition.DrillFailed, plan, looking("drill list", "run the drill again", func() { d.end(2, "") }))

	d.begin(time.Second, time.Second) // and is killed
	clone := d.clone("vms/a")
	s.kill()
	s.start()
	o.expect(condition.DrillFailed, plan)
	o.expect(condition.DrillLeftovers, plan)
	o.expect(condition.DrillOverdue, plan)
	d = s.drillSender(t)
	o.remedy(condition.DrillLeftovers, plan, looking("drill list", "the next drill", func() { d.remove(clone) }))
	d.clone("vms/a")
	o.remedy(condition.DrillOverdue, plan, looking("drill list", "if the plan is retired", func() { s.must("drill", "forget", "nightly") }))
	s.refused(3, "not_found", "drill", "forget", "nightly")
}

func TestConditionOfAnUnprotectedDisk(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	s := startSite(t, "east")
	s.createDrillable()
	o := observe(t, s)
	s.must("image", "meta", "set", "vms/a/"+api.GuestImage, api.KeyUnprotectedDisks, "vms/a: vdb") // as `guest sync` does
	o.expect(condition.GuestDiskUnprotected, "vms/a")
	s.must("mark", "vms/a", "lacking")
	s.must("clone", "vms/a", "--at", "lacking", "vms/copy")
	if r := s.run("status", "-o", "json"); !contains(r.stdout, `"what": "vms/a"`) || contains(r.stdout, `"what": "vms/copy"`) {
		t.Errorf("want the condition for the original alone: %s", r)
	}
	o.remedy(condition.GuestDiskUnprotected, "vms/a", byHand("guest protect", func() {
		s.must("image", "meta", "remove", "vms/a/"+api.GuestImage, api.KeyUnprotectedDisks)
	}))
}

func TestMoveWithoutAPlanSaysThatGuestsStay(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	east, west := pair(t)
	east.createImage("vms/a/"+api.GuestImage, "1MiB")
	west.must("mirror", "add", "vms/a")
	awaitLevel(t, east, west, "vms/a")
	east.kill()
	if r := west.run("failover", "vms", "--force", "--yes"); !contains(r.stdout, "only the disks have moved") {
		t.Fatal(r)
	}
}
