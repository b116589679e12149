//go:build medium || long

package access_test

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"tidemark/e2e/harness"
	"tidemark/events"
	"tidemark/internal/auth/keys"
	"tidemark/internal/harness/sitetest/tier"
)

// TestDeployedPeers runs two sites as deploy/ installs them. West connects to east with a key of its own, which east
// admits for the shared pool. It follows, takes over and hands back. Then west, and the bearer of a token, try subjects
// that they have no right to.
func TestDeployedPeers(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	east, west := harness.InstallWithTLS(t, "east"), harness.InstallWithTLS(t, "west")
	harness.TrustEachOther(east, west)
	east.StartAll()
	west.StartAll()
	east.CreateImage("vms/prod/a", "16MiB")
	east.CreateImage("private/hr/b", "8MiB")
	harness.Peers(t, "vms", east.Site, west.Site)
	west.Must("mirror", "add", "vms/prod")
	l := harness.NewLoad(t, 16<<20, "vms/prod/a")
	failOverAndBack(t, l, east, west)

	awaitShutOut(east, siteKey(west))
	key := harness.PairingKey(t, siteKey(west), west.Site, east.Site)
	t.Run("peer", func(t *testing.T) { demandRefused(east.Visit(t, key), notForPeers(east)) })
	t.Run("token", func(t *testing.T) {
		bearer := bearerOf(t, east.Must("mirror", "peer", "create-token", "vms"))
		awaitAdmitted(east, bearer)
		demandRefused(east.Visit(t, bearer), append([]string{events.EntriesSubject("east", directory(east, "vms/prod"))}, notForPeers(east)...))
	})
	east.Must("mirror", "peer", "remove", "vms", "west")
	awaitShutOut(east, key)
	l.GoOn(east.Site)
	east.StopAll()
	west.StopAll()
}

// failOverAndBack writes at east, takes the directory over at west, in order, writes there, and
// hands it back when west is lost: by force, and with no more missing than an end.
func failOverAndBack(t *testing.T, l *harness.Load, east, west *harness.Installation) {
	t.Helper()
	west.Socket = west.Replicas
	write := func(at, follower *harness.Installation) {
		t.Helper()
		harness.AwaitLevel(t, at.Site, follower.Site, "vms/prod")
		w := l.Start(at.Site)
		w.AwaitWrites(50)
		w.End()
		harness.AwaitLevel(t, at.Site, follower.Site, "vms/prod")
		l.DemandComplete(follower.Site)
	}
	write(east, west)
	east.Must("mirror", "demote", "vms/prod")
	west.Promote("vms/prod")
	east.Socket, west.Socket = east.Replicas, west.Primaries
	write(west, east)

	w := l.Start(west.Site)
	w.AwaitWrites(50)
	west.KillAll()
	w.Abandon()
	east.Must("mirror", "promote", "--force", "vms/prod")
	east.Socket = east.Primaries
	result := l.CheckImages(east.Site)
	if err := result.Prefix(); err != nil {
		t.Errorf("east: %v", err)
	}
	west.StartAll()
	west.Must("mirror", "demote", "vms/prod")
	west.Socket = west.Replicas
	harness.Await(t, harness.WaitTimeout, "west finds out whether it lacks nothing", func() error { // it may hold writes that were never acknowledged
		m, err := west.MirrorNow("vms/prod")
		if err == nil && m.State == "split_brain" {
			west.Must("mirror", "resync", "vms/prod")
			return nil
		}
		return errors.Join(err, harness.Unless(m.State == "replaying", "it is %s: %s", m.State, m.Error))
	})
	l.Work.Continue(l.Look(east.Site))
	write(east, west)
}

// directory returns the id of a directory.
func directory(i *harness.Installation, name string) events.DirectoryID {
	i.T.Helper()
	return harness.Query[struct {
		ID events.DirectoryID `json:"id"`
	}](i.Site, "dir", "info", name).ID
}

// notForPeers lists the subjects that a peer of pool vms must not use: the other pool's directory, and all that only
// the site itself publishes. The subjects after "subscribe" are subscribed to, not published to.
func notForPeers(i *harness.Installation) []string {
	i.T.Helper()
	name := events.DirectoryName{Pool: "private", Path: "/hr"}
	id := directory(i, name.String())
	journal := events.JournalStream(name, id)
	const js = "$JS.API."
	return []string{
		js + "STREAM.INFO." + journal, js + "CONSUMER.CREATE." + journal + ".c", js + "STREAM.MSG.GET." + journal,
		"tidemark.api.shared.private.resolve", "tidemark.api.shared.private.list", "tidemark.api.holder." + string(id) + ".sync.start",
		events.EntriesSubject(i.Name, id), events.PositionSubject(directory(i, "vms/prod"), "x"), events.TagSubject(i.Name, directory(i, "vms/prod")),
		js + "STREAM.DELETE.POOLS", js + "CONSUMER.CREATE.POOLS.c", js + "STREAM.MSG.GET.POOLS", js + "STREAM.NAMES",
		"tidemark.pool.vms.pool_removed", "tidemark.api.pool.create", "tidemark.api.peer.token", "tidemark.control.n.journal",
		"_INBOX." + i.Key("operator").Public() + ".x", "$SYS.REQ.SERVER.PING",
		"subscribe", ">", "tidemark.>", events.HeadSubject(id), "tidemark.head.*", "_INBOX.>", "_INBOX." + i.Key("operator").Public() + ".>", "$SYS.>",
	}
}

// siteKey is the key from which a site derives its pairing keys.
func siteKey(i *harness.Installation) *keys.Key {
	i.T.Helper()
	key, err := keys.Load(filepath.Join(i.Dir, "tidemark/node/site.nk"))
	if err != nil {
		i.T.Fatal(err)
	}
	return key
}

// bearerOf takes the key out of a token.
func bearerOf(t *testing.T, token string) *keys.Key {
	t.Helper()
	_, body, _ := strings.Cut(strings.TrimSpace(token), ".")
	text, err := base64.RawURLEncoding.DecodeString(body)
	var content struct {
		Seed string `json:"seed"`
	}
	if err = errors.Join(err, json.Unmarshal(text, &content)); err != nil || content.Seed == "" {
		t.Fatalf("the token carries no key: %v", err)
	}
	key, err := keys.Parse([]byte(content.Seed))
	if err != nil {
		t.Fatal(err)
	}
	return key
}

// awaitAdmitted waits until the NATS server lets a key in: its gate takes a moment.
func awaitAdmitted(i *harness.Installation, key *keys.Key) {
	i.T.Helper()
	harness.Await(i.T, harness.WaitTimeout, "a key is let in at "+i.Name, func() error {
		nc, err := nats.Connect(i.URL(), slices.Concat(key.Options(), i.Trust())...)
		if err == nil {
			nc.Close()
		}
		return err
	})
}

// awaitShutOut waits until it does not any more.
func awaitShutOut(i *harness.Installation, key *keys.Key) {
	i.T.Helper()
	harness.Await(i.T, harness.WaitTimeout, "a key is shut out at "+i.Name, func() error {
		nc, err := nats.Connect(i.URL(), slices.Concat(key.Options(), i.Trust())...)
		if err == nil {
			nc.Close()
		}
		return harness.Unless(errors.Is(err, nats.ErrAuthorization), "%v", err)
	})
}
