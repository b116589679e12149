//go:build medium || long

package access_test

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/e2e/harness"
	"tidemark/events"
	"tidemark/internal/harness/sitetest/tier"
)

// TestDeployedSite runs a site as deploy/ installs it: the NATS server as a process of its own
// with the rendered configuration, and each service as its unit runs it, with a user of its
// own. Then each user tries what is another's.
func TestDeployedSite(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	east := harness.Install(t, "east")
	east.StartAll()
	east.CreateImage("vms/prod/a", "16MiB")
	l := harness.NewLoad(t, 16<<20, "vms/prod/a")
	w := l.Start(east.Site)
	w.AwaitWrites(50)
	w.End()
	l.DemandComplete(east.Site)

	before := harness.Query[map[string]any](east.Site, "journal", "status", "vms/prod")
	for user, subjects := range foreign(east, "vms/prod/a") {
		t.Run(user, func(t *testing.T) { demandRefused(east.Visit(t, east.Key(user)), subjects) })
	}
	t.Run("nobody", func(t *testing.T) {
		if nc, err := nats.Connect(east.URL()); !errors.Is(err, nats.ErrAuthorization) {
			nc.Close()
			t.Errorf("nobody is let in: %v", err)
		}
	})
	after := harness.Query[map[string]any](east.Site, "journal", "status", "vms/prod")
	for _, key := range []string{"tag", "entry"} {
		if before[key] == nil || before[key] != after[key] {
			t.Errorf("the journal's %s was %v and is %v", key, before[key], after[key])
		}
	}
	l.GoOn(east.Site)
	l.DemandComplete(east.Site)
	east.StopAll()
}

// foreign lists, for each user of the site, what is not its own to do: where it must not
// publish (what asks JetStream to delete, purge and read is such a subject too), and from
// "subscribe" on, what it must not hear.
func foreign(i *harness.Installation, image string) map[string][]string {
	i.T.Helper()
	name, err := events.ParseImage(image)
	if err != nil {
		i.T.Fatal(err)
	}
	d := harness.Query[struct {
		ID events.DirectoryID `json:"id"`
	}](i.Site, "dir", "info", name.DirectoryName.String())
	journal := events.JournalStream(name.DirectoryName, d.ID)
	write, position := events.EntriesSubject(i.Name, d.ID), events.PositionSubject(d.ID, "x")
	const (
		js       = "$JS.API."
		pools    = "tidemark.pool.vms.pool_removed"
		acquire  = "tidemark.control.n.journal"
		ack      = "tidemark.ack.n"
		notify   = "tidemark.notify.n"
		instance = "tidemark.instance.n.journal"
	)
	deleteJournal, purgeJournal := js+"STREAM.DELETE."+journal, js+"STREAM.PURGE."+journal
	readJournal, getJournal := js+"CONSUMER.CREATE."+journal+".c", js+"STREAM.MSG.GET."+journal
	everybodys := []string{js + "STREAM.DELETE.POOLS", js + "STREAM.SNAPSHOT.POOLS", "$SYS.REQ.SERVER.PING", "anything"}
	heard := []string{"subscribe", ">", "_INBOX.>", "_INBOX." + i.Key("operator").Public() + "x.>", "$SYS.>", "$JS.API.>", "tidemark.>", "tidemark.journal.>"}
	all := map[string][]string{
		"journal":  {pools, "tidemark.directory.x.y", ack, notify, instance, acquire, events.EntriesSubject("west", d.ID), js + "CONSUMER.CREATE.NOTIFICATIONS.c"},
		"replayer": {pools, "tidemark.directory.x.y", ack, notify, instance, acquire, events.EntriesSubject("west", d.ID), js + "STREAM.DELETE.LIFECYCLE"},
		"policy":   {write, ack, instance, acquire, deleteJournal, purgeJournal, readJournal, getJournal},
		"notifier": {write, position, pools, notify, deleteJournal, purgeJournal, readJournal, getJournal},
		"operator": {write, position, pools, ack, notify, instance, acquire, deleteJournal, purgeJournal},
		"monitor":  {write, position, pools, deleteJournal, readJournal, getJournal, "tidemark.api.pool.remove", "tidemark.api.peer.token"},
	}
	for user := range all {
		all[user] = slices.Concat(all[user], everybodys, heard)
		if user != "policy" { // which sweeps the positions of removed directories
			all[user] = slices.Insert(all[user], 0, js+"STREAM.PURGE.POSITIONS")
		}
	}
	return all
}

// demandRefused tries to publish to each subject, and to subscribe to those after "subscribe".
func demandRefused(v *harness.Visitor, subjects []string) {
	v.T.Helper()
	what := "Publish"
	for _, subject := range subjects {
		var err error
		switch {
		case subject == "subscribe":
			what = "Subscription"
			continue
		case what == "Publish":
			// If it were accepted, JetStream or a service would answer.
			err = v.Nc.PublishRequest(subject, v.Nc.NewInbox(), []byte("{}"))
		default:
			_, err = v.Nc.SubscribeSync(subject)
		}
		if err != nil {
			v.T.Fatal(err)
		}
		demandRefusal(v, what, subject)
	}
}

func demandRefusal(v *harness.Visitor, what, subject string) {
	v.T.Helper()
	limit := time.NewTimer(harness.WaitTimeout)
	defer limit.Stop()
	select {
	case got := <-v.Refused:
		if want := `Permissions Violation for ` + what + ` to "` + subject + `"`; !strings.Contains(strings.ToLower(got), strings.ToLower(want)) {
			v.T.Errorf("%s to %s: the server says %q", what, subject, got)
		}
	case <-limit.C:
		v.T.Errorf("%s to %s is not refused", what, subject)
	}
}
