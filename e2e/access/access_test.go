//go:build medium || long

package access_test

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"tidemark/e2e/harness"
	"tidemark/events"
	"tidemark/internal/auth/keys"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
)

// TestGuardedSites runs a replica between two sites that require authentication: a token, following, failing over and
// back, verify and resync. It checks what is refused to a stranger and to the other site's key, and that no secret
// appears anywhere but in its file.
func TestGuardedSites(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	cert, key := harness.Certify(t)
	east, west := harness.GuardedSite(t, "east", cert, key), harness.GuardedSite(t, "west", cert, key)
	if guest(t, east, cert, nil) != nil {
		t.Error("a stranger comes in")
	}

	for _, s := range []*harness.Site{east, west} {
		s.Must("pool", "create", "vms")
	}
	east.Must("pool", "create", "private")
	east.CreateImage("private/secret/a", "4MiB")
	token := strings.TrimSpace(east.Must("mirror", "peer", "create-token", "vms"))
	file := filepath.Join(west.Dir, "token")
	if err := os.WriteFile(file, []byte(token), 0o600); err != nil {
		t.Fatal(err)
	}
	bearerMayOnlyJoin(t, east, cert, seedOf(t, token))
	west.Must("mirror", "peer", "import-token", "vms", "--token-file", file)
	east.CreateImage("vms/prod/a", "16MiB")
	west.Must("mirror", "add", "vms/prod")
	l := harness.NewLoad(t, 16<<20, "vms/prod/a")
	w := l.Start(east)
	w.AwaitWrites(50)
	w.End()
	harness.AwaitLevel(t, east, west, "vms/prod")
	l.DemandComplete(west)

	peerMayOnlyFollow(t, east, west, cert)
	if guest(t, east, cert, west.SharedKey()) != nil {
		t.Error("a new peer can log in with its site key")
	}

	east.Must("mirror", "demote", "vms/prod")
	west.Promote("vms/prod")
	w = l.Start(west)
	w.AwaitWrites(20)
	w.End()
	harness.AwaitLevel(t, west, east, "vms/prod")
	west.Must("mirror", "demote", "vms/prod")
	east.Promote("vms/prod")
	harness.AwaitLevel(t, east, west, "vms/prod")
	west.Must("mirror", "verify", "vms/prod")

	// A split brain, which the key of the site is needed to find and to repair.
	west.Must("mirror", "promote", "--force", "vms/prod")
	west.Must("mirror", "demote", "vms/prod")
	west.Must("mirror", "resync", "vms/prod")
	harness.AwaitLevel(t, east, west, "vms/prod")
	harness.SameContent(t, east, west, "vms/prod/a")

	pairingKeys := []*keys.Key{east.KeyAt(west), west.KeyAt(east)}
	removedPeerIsOut(t, east, west, cert)
	r := west.Run("mirror", "peer", "import-token", "vms", "--token-file", file, "-o", "json")
	if e := r.Problem(t); r.Code == 0 {
		t.Errorf("a token was used twice: %+v", e)
	}
	secretsAreNowhere(t, []*harness.Site{east, west}, token, pairingKeys...)
}

// guest comes in at a site with a key; nil if it is refused.
func guest(t *testing.T, s *harness.Site, cert string, key *keys.Key) *nats.Conn {
	t.Helper()
	trust, err := keys.Trust(cert)
	if err != nil {
		t.Fatal(err)
	}
	nc, err := nats.Connect(s.URL(), append(key.Options(), keys.Trusting(trust), nats.NoReconnect(), nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))...)
	if errors.Is(err, nats.ErrAuthorization) {
		return nil
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(nc.Close)
	return nc
}

// awaitGuest comes in as soon as the server knows of the key.
func awaitGuest(t *testing.T, s *harness.Site, cert string, key *keys.Key) (nc *nats.Conn) {
	t.Helper()
	harness.Await(t, harness.WaitTimeout, "the key is let in at "+s.Name, func() error {
		nc = guest(t, s, cert, key)
		return harness.Unless(nc != nil, "it is refused")
	})
	return nc
}

func seedOf(t *testing.T, token string) *keys.Key {
	t.Helper()
	content := tokenContent(t, token)
	key, err := keys.Parse([]byte(content["seed"].(string)))
	if err != nil {
		t.Fatal(err)
	}
	return key
}

func tokenContent(t *testing.T, token string) map[string]any {
	t.Helper()
	raw, err := base64.RawURLEncoding.DecodeString(strings.TrimPrefix(token, "tidemark1."))
	content := map[string]any{}
	if err := errors.Join(err, json.Unmarshal(raw, &content)); err != nil {
		t.Fatal(err)
	}
	return content
}

func bearerMayOnlyJoin(t *testing.T, s *harness.Site, cert string, key *keys.Key) {
	t.Helper()
	nc := awaitGuest(t, s, cert, key)
	defer nc.Close()
	harness.RefusedAll(t, nc, api.PoolList.Subject(), api.SiteInfo.Subject(), api.SharedList.At("vms").Subject(), api.PoolCreate.Subject(), "$JS.API.INFO", "$JS.API.STREAM.NAMES")
}

// peerMayOnlyFollow tries with the key of a site what is not a peer's.
func peerMayOnlyFollow(t *testing.T, at, of *harness.Site, cert string) {
	t.Helper()
	nc := awaitGuest(t, at, cert, of.KeyAt(at))
	defer nc.Close()
	private, shared := harness.DirectoryID(at, "private/secret"), harness.DirectoryID(at, "vms/prod")
	stream := events.JournalStream(events.DirectoryName{Pool: "private", Path: "/secret"}, private)
	harness.RefusedAll(t, nc,
		events.EntriesSubject(at.Name, shared), events.TagSubject(at.Name, shared), events.PositionSubject(shared, "west.west-1"),
		"tidemark.pool.vms.peer_added", "tidemark.directory.x.y", "tidemark.control.east-1.journal",
		"$JS.API.STREAM.INFO."+stream, "$JS.API.STREAM.MSG.GET."+stream, "$JS.API.CONSUMER.CREATE."+stream+".c", "$JS.API.CONSUMER.CREATE.POOLS.c",
		"$JS.API.STREAM.DELETE."+events.JournalStream(events.DirectoryName{Pool: "vms", Path: "/prod"}, shared),
		api.HostSubject(private, api.DirectoryStatus), api.HostSubject(shared, api.ImageRemove), api.HostSubject(shared, api.JournalReset),
		api.SharedList.At("private").Subject(), api.DirectoryList.Subject(), api.PoolRemove.Subject(), api.PeerToken.Subject(), api.PeerRemove.Subject(), api.MirrorPromote.Subject(), api.LogSync.Subject(),
	)
	if err := api.SharedList.At("vms").Do(t.Context(), api.ToSite(nc), api.SharedFilter{Pool: "private"}); err == nil {
		t.Error("a peer lists the directories of a pool that is not shared")
	}
	if list, err := api.SharedList.At("vms").Call(t.Context(), api.ToSite(nc), api.SharedFilter{Pool: "vms"}); err != nil || len(list) != 1 {
		t.Errorf("a peer asks for what is shared: %+v, %v", list, err)
	}
}

// removedPeerIsOut: the connections of a peer that is removed are closed, and it does not come
// in again.
func removedPeerIsOut(t *testing.T, at, of *harness.Site, cert string) {
	t.Helper()
	key := of.KeyAt(at)
	nc := awaitGuest(t, at, cert, key)
	at.Must("mirror", "peer", "remove", "vms", of.Name)
	harness.Await(t, harness.WaitTimeout, "the connection of the former peer is closed", func() error {
		return harness.Unless(nc.IsClosed(), "it is %s", nc.Status())
	})
	if guest(t, at, cert, key) != nil {
		t.Error("a former peer comes in")
	}
}

// secretsAreNowhere looks for the secrets of a token, of key files and of derived keys in all that the sites
// have written and show: logs at debug level, the store of NATS, status.
func secretsAreNowhere(t *testing.T, sites []*harness.Site, token string, derived ...*keys.Key) {
	t.Helper()
	content := tokenContent(t, token)
	secrets := map[string]string{"the token": token, "its secret": content["secret"].(string), "its seed": content["seed"].(string)}
	for _, s := range sites {
		files, err := filepath.Glob(filepath.Join(s.Data(), "*.nk"))
		if err != nil || len(files) < 8 {
			t.Fatalf("%d key files, %v", len(files), err)
		}
		for _, file := range files {
			info, err := os.Stat(file)
			text, readErr := os.ReadFile(file)
			if err := errors.Join(err, readErr); err != nil {
				t.Fatal(err)
			}
			if info.Mode().Perm() != 0o600 {
				t.Errorf("%s has mode %v", file, info.Mode())
			}
			secrets[file] = strings.TrimSpace(string(text))
		}
	}
	for _, key := range derived {
		seed, err := key.Seed()
		if err != nil {
			t.Fatal(err)
		}
		secrets["the seed of "+key.Public()] = seed
	}
	for _, s := range sites {
		shown := s.Must("status", "-o", "json") + s.Must("mirror", "peer", "list", "vms", "-o", "json") + s.Must("events")
		search(t, "what commands show at "+s.Name, []byte(shown), secrets)
		err := filepath.WalkDir(s.Dir, func(path string, d fs.DirEntry, err error) error {
			if err != nil || !d.Type().IsRegular() || strings.HasSuffix(path, ".nk") || filepath.Base(path) == "token" {
				return nil //nolint:nilerr // what is gone meanwhile holds nothing
			}
			if text, err := os.ReadFile(path); err == nil {
				search(t, path, text, secrets)
			}
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
}

func search(t *testing.T, where string, text []byte, secrets map[string]string) {
	t.Helper()
	for what, secret := range secrets {
		if bytes.Contains(text, []byte(secret)) {
			t.Errorf("%s holds %s", where, what)
		}
	}
}

// TestGuardedProcesses runs each service in a process of its own, that comes in with the key of
// that service, at a server that one of them embeds. What a service needs and may not is an error
// in its log, and fails the test.
func TestGuardedProcesses(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	s := harness.NewSite(t, "east")
	s.Creds = filepath.Join(s.Data(), "operator.nk")
	policy := s.Serve("policy", "--services", "policy", "--nats-listen", s.NATS, "--auth", "--http", "")
	parts := []*harness.Process{policy}
	for _, service := range []string{"notifier", "journal", "replayer"} {
		socket := s.Socket
		if service == "replayer" {
			socket = filepath.Join(s.Dir, "ro")
		}
		harness.Await(t, harness.WaitTimeout, "the key of "+service+" is there", func() error {
			_, err := os.Stat(filepath.Join(s.Data(), service+".nk"))
			return err
		})
		parts = append(parts, s.Serve(service, "--services", service, "--nats-url", s.URL(),
			"--creds", filepath.Join(s.Data(), service+".nk"), "--http", "", "--nbd", "unix:"+socket))
	}
	for _, p := range parts {
		p.AwaitReady(t)
	}
	s.CreateImage("vms/prod/a", "16MiB")
	l := harness.NewLoad(t, 16<<20, "vms/prod/a")
	w := l.Start(s)
	w.AwaitWrites(50)
	w.End()
	s.Must("snap", "create", "vms/prod@monday")
	s.Must("mirror", "enable", "vms")
	s.Must("mirror", "demote", "vms/prod")
	s.Must("mirror", "promote", "vms/prod")
	l.DemandComplete(s)
	r := s.Run("--creds", filepath.Join(s.Data(), "monitor.nk"), "status")
	if r.Code != 0 {
		t.Errorf("a monitor looks on: %s", r)
	}
	for _, part := range slices.Backward(parts) {
		if code := part.Stop(t); code != 0 {
			t.Errorf("%s ended with exit code %d", part.Name, code)
		}
	}
}
