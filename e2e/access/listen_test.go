//go:build medium || long

package access_test

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
)

// tokenFile creates a token for the pool vms, and returns its file and its fields.
func tokenFile(s *harness.Site, flags ...string) (file string, fields map[string]any) {
	s.T.Helper()
	file = filepath.Join(s.T.TempDir(), "token")
	s.Must(append([]string{"mirror", "peer", "create-token", "vms", "--out", file}, flags...)...)
	text, readErr := os.ReadFile(file)
	raw, err := base64.RawURLEncoding.DecodeString(strings.TrimPrefix(strings.TrimSpace(string(text)), "tidemark1."))
	if err := errors.Join(readErr, err, json.Unmarshal(raw, &fields)); err != nil {
		s.T.Fatal(err)
	}
	return file, fields
}

// follow makes a site a peer of another and a replica of its directory.
func follow(s *harness.Site, source *harness.Site, tokenFlags ...string) {
	s.T.Helper()
	token, _ := tokenFile(source, tokenFlags...)
	s.Must("mirror", "peer", "import-token", "vms", "--token-file", token)
	s.Must("mirror", "add", harness.ClusterDirectory)
}

// demandMirrored writes at a primary, and expects the text at its replica.
func demandMirrored(primary, replica *harness.Site, text string) {
	primary.T.Helper()
	primary.AwaitHolds(harness.ClusterImage)
	primary.Put(harness.ClusterImage, 0, harness.TextBlock(text))
	harness.AwaitLevel(primary.T, primary, replica, harness.ClusterDirectory)
	replica.DemandHolds(harness.ClusterImage, text)
}

// handOver fails over in order, and expects the former primary to follow.
func handOver(from, to *harness.Site) {
	from.T.Helper()
	from.Must("mirror", "demote", harness.ClusterDirectory)
	to.Promote(harness.ClusterDirectory)
	demandMirrored(to, from, "written at "+to.Name)
}

// awaitPeerAt waits until a site reaches its only peer at a list of addresses.
func awaitPeerAt(s *harness.Site, url string) {
	s.T.Helper()
	harness.Await(s.T, harness.WaitTimeout, s.Name+" reaches its peer at "+url, func() error {
		all, err := harness.Try[[]struct{ URL, State string }](s, "mirror", "peer", "list", "vms")
		return harness.Unless(len(all) == 1 && all[0].URL == url && all[0].State == string(api.Reachable), "%+v, %v", all, err)
	})
}

func TestSecureHostsMirrorAfterFiveCommands(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	east, west := harness.NewSite(t, "east").ListenAt(2), harness.NewSite(t, "west").ListenAt(3)
	if ready := east.Start(); ready["listen"] != east.PublicURL() || ready["nats"] != east.URL() {
		t.Errorf("the ready line has %v", ready)
	}
	west.Start()
	east.CreateImage(harness.ClusterImage, "8MiB")
	follow(west, east)
	demandMirrored(east, west, "first")
	handOver(east, west)

	authority := east.Stored("site-ca.pem")
	east.Terminate()
	west.Kill()
	east.Start()
	west.Start()
	demandMirrored(west, east, "after a restart")
	handOver(west, east)
	if east.Stored("site-ca.pem") != authority || west.Stored("site-ca.pem") == authority {
		t.Error("each site must keep an authority of its own")
	}
	east.AwaitNoAttention()
}

func TestListenAdmitsOnlyKeys(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	east := harness.NewSite(t, "east", "--services", "journal,replayer,notifier").ListenAt(2)
	east.Start()
	// The policy service is a process of its own, and yet its tokens lead to --listen.
	east.Serve("policy", "--services", "policy", "--http", "", "--nats-url", east.URL(), "--creds", filepath.Join(east.Data(), "policy.nk")).AwaitReady(t)
	east.CreateImage(harness.ClusterImage, "8MiB")
	if _, token := tokenFile(east); token["url"] != east.PublicURL() || token["authority"] != east.Stored("site-ca.pem") {
		t.Errorf("the token names %v and %v", token["url"], token["authority"])
	}
	for _, url := range []string{east.URL(), east.PublicURL()} {
		trust := nats.RootCAs(filepath.Join(east.Data(), "site-ca.pem"))
		if _, err := nats.Connect(url, trust); !errors.Is(err, nats.ErrAuthorization) {
			t.Errorf("%s without a key: %v", url, err)
		}
		if r := harness.RunCommand(t, nil, "pool", "list", "--nats-url", url, "--creds", filepath.Join(east.Data(), "operator.nk")); r.Code != 0 {
			t.Error(r)
		}
	}
	if _, err := nats.Connect(east.URL()); !errors.Is(err, nats.ErrAuthorization) {
		t.Errorf("without TLS and a key: %v", err)
	}
	if r := harness.RunCommand(t, nil, "pool", "list", "--nats-url", east.PublicURL()); r.Code != harness.ExitRefused || !harness.Contains(r.Stderr, "access invite") {
		t.Error(r)
	}
	g := harness.StartGateway(t, []string{east.URL()}, "--creds", filepath.Join(east.Data(), "gateway.nk"))
	g.Exports().Put(harness.ClusterImage, 0, harness.TextBlock("through a local gateway"))
	east.DemandHolds(harness.ClusterImage, "through a local gateway")

	if err := os.Remove(filepath.Join(east.Data(), "operator.nk")); err != nil {
		t.Fatal(err)
	}
	if e := east.Refused(harness.ExitRefused, "denied", "pool", "list"); !harness.Contains(e.Message, "operator.nk") {
		t.Errorf("a command that cannot read the key says: %s", e.Message)
	}
}

func TestAuthorityIsTrustedForItsSiteAlone(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	east, west, north := harness.NewSite(t, "east").ListenAt(2), harness.NewSite(t, "west").ListenAt(3), harness.NewSite(t, "north").ListenAt(2)
	for _, s := range []*harness.Site{east, west, north} {
		s.Start()
	}
	east.CreateImage(harness.ClusterImage, "8MiB")
	north.Must("pool", "create", "vms")
	file, fields := tokenFile(north)
	refusedWith := func(authority string, exit int, code, cause string) {
		t.Helper()
		changed := maps.Clone(fields)
		changed["authority"] = authority
		text, _ := json.Marshal(changed)
		if err := os.WriteFile(file, []byte("tidemark1."+base64.RawURLEncoding.EncodeToString(text)), 0o600); err != nil {
			t.Fatal(err)
		}
		if e := west.Refused(exit, code, "mirror", "peer", "import-token", "vms", "--token-file", file); !harness.Contains(e.Message, cause) {
			t.Errorf("want %q in: %s", cause, e.Message)
		}
	}
	refusedWith(east.Stored("site-ca.pem"), harness.ExitRefused, "denied", "does not match the token")
	refusedWith("", 3, "not_found", "create it first")
	if pools := harness.Query[[]api.Pool](west, "pool", "list"); len(pools) > 0 {
		t.Errorf("a refused import has left %+v", pools)
	}
	refusedWith("no certificate", 3, "not_found", "its authority")

	follow(west, east)
	refusedWith("no certificate", 2, "usage", "its authority")
	_, fields = tokenFile(east)
	fields["uuid"], fields["site"] = strings.Repeat("0", len(fields["uuid"].(string))), "south"
	refusedWith("", harness.ExitRefused, "denied", "not trusted") // although east's authority is known here, for east
}

func TestTokenOfASiteWithoutListen(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	plain := harness.StartSite(t, "plain")
	plain.Must("pool", "create", "vms")
	_, fields := tokenFile(plain)
	if got := slices.Sorted(maps.Keys(fields)); !slices.Equal(got, strings.Fields("expires pool secret site token url uuid version")) {
		t.Errorf("without --listen a token has %q", got)
	}
}

func TestPeersGainListenOneAtATime(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	east, west := harness.Pair(t)
	east.CreateImage(harness.ClusterImage, "8MiB")
	west.Must("mirror", "add", harness.ClusterDirectory)
	for i, sites := range [][2]*harness.Site{{east, west}, {west, east}} {
		sites[0].Terminate()
		sites[0].ListenAt(2 + i).Start()
		awaitPeerAt(sites[1], sites[0].PublicURL())
		demandMirrored(east, west, "after "+sites[0].Name)
	}
	handOver(east, west)
}

func TestListenWithOwnCertificate(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	cert, key := harness.Certify(t)
	east := harness.NewSite(t, "east", "--nats-tls-cert", cert, "--nats-tls-key", key).ListenAt(1)
	west := harness.NewSite(t, "west", "--nats-ca", cert).ListenAt(3)
	east.Start()
	west.Start()
	east.CreateImage(harness.ClusterImage, "8MiB")
	if _, fields := tokenFile(east); fields["authority"] != nil {
		t.Errorf("the token has the authority %v", fields["authority"])
	}
	west.Must("pool", "create", "vms")
	follow(west, east)
	demandMirrored(east, west, "first")

	if r := east.Run("access", "invite", "gateway"); !harness.Contains(r.Stderr, "invite again with --nats-ca") {
		t.Errorf("a token without the authority: %v", r)
	}
	if r := east.Run("--nats-ca", cert, "access", "invite", "gateway"); r.Code != 0 || harness.Contains(r.Stderr, "does not work") {
		t.Errorf("a token with the authority: %v", r)
	}
}

// publicURLs lists the addresses of nodes as a token does.
func publicURLs(nodes ...*harness.Site) string {
	var all []string
	for _, n := range nodes {
		all = append(all, n.PublicURL())
	}
	return strings.Join(slices.Sorted(slices.Values(all)), ",")
}

// demandOneIdentity checks that the first node's key and authority work at all nodes.
func demandOneIdentity(nodes ...*harness.Site) {
	first := nodes[0]
	first.T.Helper()
	for _, n := range nodes {
		for _, file := range []string{"site-ca.pem", "operator.nk", "gateway.nk"} {
			if n.Stored(file) != first.Stored(file) {
				n.T.Errorf("%s has another %s than %s", n.Node(), file, first.Node())
			}
		}
		if r := harness.RunCommand(n.T, nil, "pool", "list", "--nats-url", n.PublicURL(), "--creds", filepath.Join(first.Data(), "operator.nk")); r.Code != 0 {
			n.T.Error(r)
		}
	}
}

// TestThreeNodesListen kills each node in turn under a gateway and a peer that have only the addresses of a token.
func TestThreeNodesListen(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	c, secret := harness.NewClusterWithSecret(t)
	for i, n := range c.Nodes {
		n.ListenAt(11 + i)
	}
	c.Start(c.Nodes...)
	demandOneIdentity(c.Nodes...)
	c.Nodes[0].CreateImage(harness.ClusterImage, "8MiB")
	c.KeepThrice(harness.ClusterDirectory)
	_, token := tokenFile(c.Nodes[0])
	if token["url"] != publicURLs(c.Nodes...) {
		t.Fatalf("the token names %v", token["url"])
	}
	west := harness.NewSite(t, "west").ListenAt(3)
	west.Start()
	follow(west, c.Nodes[0])
	g := harness.StartGateway(t, []string{publicURLs(c.Nodes...)}, "--creds", filepath.Join(c.Nodes[0].Data(), "gateway.nk"))
	guest := g.Dial(harness.ClusterImage)
	write := func(text string) {
		t.Helper()
		ctx, cancel := context.WithTimeout(t.Context(), harness.WaitTimeout)
		defer cancel()
		if err := guest.WriteAt(ctx, harness.TextBlock(text), 0, true); err != nil {
			t.Fatalf("write %q: %v", text, err)
		}
	}
	for _, n := range c.Nodes {
		write("before " + n.Node())
		n.Kill()
		write("without " + n.Node())
		harness.AwaitLevel(t, c.Owner(harness.ClusterImage, c.But(n)...), west, harness.ClusterDirectory)
		west.DemandHolds(harness.ClusterImage, "without "+n.Node())
		c.Start(n)
		c.AwaitWhole(harness.ClusterDirectory)
	}
	fourth := c.Add("east", sitetest.FreeAddress(t), []string{c.Nodes[1].Route(), c.Nodes[2].Route()}, secret...).ListenAt(14)
	c.Start(fourth)
	demandOneIdentity(c.Nodes...)
}

func TestClusterGainsListen(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	for name, groups := range map[string][][]int{"node by node": {{1}, {2}, {0}}, "at once": {{0, 1, 2}}} {
		t.Run(name, func(t *testing.T) {
			c, _ := harness.NewClusterWithSecret(t)
			c.Start(c.Nodes...)
			west := harness.StartSite(t, "west")
			c.Nodes[0].CreateImage(harness.ClusterImage, "8MiB")
			harness.Peers(t, "vms", c.Nodes[0], west)
			west.Must("mirror", "add", harness.ClusterDirectory)
			var done []*harness.Site
			for _, group := range groups {
				for _, i := range group {
					c.Nodes[i].Terminate()
					done = append(done, c.Nodes[i].ListenAt(11+i))
				}
				c.Start(done[len(done)-len(group):]...)
				demandOneIdentity(done...)
				awaitPeerAt(west, publicURLs(done...))
			}
			demandMirrored(c.Owner(harness.ClusterImage, c.Nodes...), west, "over TLS")
		})
	}
}

// TestAuthorityOutlivesGrowthAndRescue imports a token of the first node only after that has grown into a cluster, and
// goes on with a node that was rescued from it.
func TestAuthorityOutlivesGrowthAndRescue(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	c, _ := harness.NewClusterWithSecret(t)
	for i, n := range c.Nodes {
		n.ListenAt(11 + i)
	}
	first, survivor := c.Nodes[2], c.Nodes[0]
	clustered := first.Flags
	first.Flags = []string{"--node", first.Node()}
	first.ListenAt(13).Start()
	first.CreateImage(harness.ClusterImage, "8MiB")
	token, _ := tokenFile(first)
	authority := first.Stored("site-ca.pem")
	first.Terminate()

	first.Flags = clustered
	c.Start(c.Nodes...)
	demandOneIdentity(c.Nodes...)
	c.KeepThrice(harness.ClusterDirectory)
	west := harness.NewSite(t, "west").ListenAt(3)
	west.Start()
	west.Must("mirror", "peer", "import-token", "vms", "--token-file", token)
	west.Must("mirror", "add", harness.ClusterDirectory)
	awaitPeerAt(west, publicURLs(c.Nodes...))
	c.AwaitWhole(harness.ClusterDirectory)

	for _, n := range c.Nodes {
		n.Kill()
	}
	survivor.Rescue()
	survivor.Start()
	if survivor.Stored("site-ca.pem") != authority {
		t.Error("the authority has changed")
	}
	if harness.Contains(survivor.Must("mirror", "peer", "list", "vms"), "unreachable") {
		t.Error("the rescued node does not reach its peer")
	}
	harness.Await(t, harness.WaitTimeout, "west reaches the rescued node", func() error {
		r := west.Run("mirror", "resync", harness.ClusterDirectory)
		return harness.Unless(r.Code == 0, "%s", r)
	})
	demandMirrored(survivor, west, "rescued")
}

// TestOwnFileWithTheAuthoritysNameStays has an operator's certificate where the site's authority would be written.
func TestOwnFileWithTheAuthoritysNameStays(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	cert, _ := harness.Certify(t)
	own, readErr := os.ReadFile(cert)
	s := harness.StartSite(t, "east")
	s.Terminate()
	if err := errors.Join(readErr, os.WriteFile(filepath.Join(s.Data(), "site-ca.pem"), own, 0o600)); err != nil {
		t.Fatal(err)
	}
	s.Start()
	s.Terminate()
	r := harness.RunCommand(t, nil, "serve", "--data", s.Data(), "--site", s.Name, "--nats-listen", s.NATS, "--nbd", "127.0.0.1:0", "--http", "127.0.0.1:0", "--listen", "127.0.0.1")
	if r.Code != 2 || !strings.Contains(r.String(), "site-ca.pem") {
		t.Error(r)
	}
	if s.Stored("site-ca.pem") != string(own) {
		t.Error("the file was replaced")
	}
}
