package e2e_test

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
)

// listenAt gives a site --listen from its next start on, at 127.0.0.N. Its commands go on without a key's flag.
func (s *site) listenAt(n int) *site {
	if runtime.GOOS != "linux" {
		s.t.Skip("SKIPPED: only Linux has all of 127.0.0.0/8, and abstract sockets")
	}
	s.flags = append(slices.Clip(s.flags), "--listen", fmt.Sprint("127.0.0.", n))
	return s
}

// publicURL is where other hosts reach a site that has --listen.
func (s *site) publicURL() string {
	_, port, _ := net.SplitHostPort(s.nats)
	return "tls://" + net.JoinHostPort(s.flags[slices.Index(s.flags, "--listen")+1], port)
}

// stored returns a file of the data folder.
func (s *site) stored(name string) string {
	s.t.Helper()
	text, err := os.ReadFile(filepath.Join(s.data(), name))
	if err != nil {
		s.t.Fatal(err)
	}
	return string(text)
}

// tokenFile creates a token for the pool vms, and returns its file and its fields.
func (s *site) tokenFile(flags ...string) (file string, fields map[string]any) {
	s.t.Helper()
	file = filepath.Join(s.t.TempDir(), "token")
	s.must(append([]string{"mirror", "peer", "create-token", "vms", "--out", file}, flags...)...)
	text, readErr := os.ReadFile(file)
	raw, err := base64.RawURLEncoding.DecodeString(strings.TrimPrefix(strings.TrimSpace(string(text)), "tidemark1."))
	if err := errors.Join(readErr, err, json.Unmarshal(raw, &fields)); err != nil {
		s.t.Fatal(err)
	}
	return file, fields
}

// follow makes a site a peer of another and a replica of its directory.
func (s *site) follow(source *site, tokenFlags ...string) {
	s.t.Helper()
	token, _ := source.tokenFile(tokenFlags...)
	s.must("mirror", "peer", "import-token", "vms", "--token-file", token)
	s.must("mirror", "add", clusterDirectory)
}

// demandMirrored writes at a primary, and expects the text at its replica.
func demandMirrored(primary, replica *site, text string) {
	primary.t.Helper()
	primary.awaitHolds(clusterImage)
	primary.put(clusterImage, 0, textBlock(text))
	awaitLevel(primary.t, primary, replica, clusterDirectory)
	replica.demandHolds(clusterImage, text)
}

// handOver fails over in order, and expects the former primary to follow.
func handOver(from, to *site) {
	from.t.Helper()
	from.must("mirror", "demote", clusterDirectory)
	to.promote(clusterDirectory)
	demandMirrored(to, from, "written at "+to.name)
}

// awaitPeerAt waits until a site reaches its only peer at a list of addresses.
func (s *site) awaitPeerAt(url string) {
	s.t.Helper()
	await(s.t, waitTimeout, s.name+" reaches its peer at "+url, func() error {
		all, err := try[[]struct{ URL, State string }](s, "mirror", "peer", "list", "vms")
		return unless(len(all) == 1 && all[0].URL == url && all[0].State == string(api.Reachable), "%+v, %v", all, err)
	})
}

func TestSecureHostsMirrorAfterFiveCommands(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	east, west := newSite(t, "east").listenAt(2), newSite(t, "west").listenAt(3)
	if ready := east.start(); ready["listen"] != east.publicURL() || ready["nats"] != east.url() {
		t.Errorf("the ready line has %v", ready)
	}
	west.start()
	east.createImage(clusterImage, "8MiB")
	west.follow(east)
	demandMirrored(east, west, "first")
	handOver(east, west)

	authority := east.stored("site-ca.pem")
	east.terminate()
	west.kill()
	east.start()
	west.start()
	demandMirrored(west, east, "after a restart")
	handOver(west, east)
	if east.stored("site-ca.pem") != authority || west.stored("site-ca.pem") == authority {
		t.Error("each site must keep an authority of its own")
	}
	east.awaitNoAttention()
}

func TestListenAdmitsOnlyKeys(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	east := newSite(t, "east", "--services", "journal,replayer,notifier").listenAt(2)
	east.start()
	// The policy service is a process of its own, and yet its tokens lead to --listen.
	east.serve("policy", "--services", "policy", "--http", "", "--nats-url", east.url(), "--creds", filepath.Join(east.data(), "policy.nk")).awaitReady(t)
	east.createImage(clusterImage, "8MiB")
	if _, token := east.tokenFile(); token["url"] != east.publicURL() || token["authority"] != east.stored("site-ca.pem") {
		t.Errorf("the token names %v and %v", token["url"], token["authority"])
	}
	for _, url := range []string{east.url(), east.publicURL()} {
		trust := nats.RootCAs(filepath.Join(east.data(), "site-ca.pem"))
		if _, err := nats.Connect(url, trust); !errors.Is(err, nats.ErrAuthorization) {
			t.Errorf("%s without a key: %v", url, err)
		}
		if r := runCommand(t, nil, "pool", "list", "--nats-url", url, "--creds", filepath.Join(east.data(), "operator.nk")); r.code != 0 {
			t.Error(r)
		}
	}
	if _, err := nats.Connect(east.url()); !errors.Is(err, nats.ErrAuthorization) {
		t.Errorf("without TLS and a key: %v", err)
	}
	if r := runCommand(t, nil, "pool", "list", "--nats-url", east.publicURL()); r.code != exitRefused || !contains(r.stderr, "access invite") {
		t.Error(r)
	}
	g := startGateway(t, []string{east.url()}, "--creds", filepath.Join(east.data(), "gateway.nk"))
	g.exports().put(clusterImage, 0, textBlock("through a local gateway"))
	east.demandHolds(clusterImage, "through a local gateway")

	if err := os.Remove(filepath.Join(east.data(), "operator.nk")); err != nil {
		t.Fatal(err)
	}
	if e := east.refused(exitRefused, "denied", "pool", "list"); !contains(e.Message, "operator.nk") {
		t.Errorf("a command that cannot read the key says: %s", e.Message)
	}
}

func TestAuthorityIsTrustedForItsSiteAlone(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	east, west, north := newSite(t, "east").listenAt(2), newSite(t, "west").listenAt(3), newSite(t, "north").listenAt(2)
	for _, s := range []*site{east, west, north} {
		s.start()
	}
	east.createImage(clusterImage, "8MiB")
	north.must("pool", "create", "vms")
	file, fields := north.tokenFile()
	refusedWith := func(authority string, exit int, code, cause string) {
		t.Helper()
		changed := maps.Clone(fields)
		changed["authority"] = authority
		text, _ := json.Marshal(changed)
		if err := os.WriteFile(file, []byte("tidemark1."+base64.RawURLEncoding.EncodeToString(text)), 0o600); err != nil {
			t.Fatal(err)
		}
		if e := west.refused(exit, code, "mirror", "peer", "import-token", "vms", "--token-file", file); !contains(e.Message, cause) {
			t.Errorf("want %q in: %s", cause, e.Message)
		}
	}
	refusedWith(east.stored("site-ca.pem"), exitRefused, "denied", "does not match the token")
	refusedWith("", 3, "not_found", "create it first")
	if pools := query[[]api.Pool](west, "pool", "list"); len(pools) > 0 {
		t.Errorf("a refused import has left %+v", pools)
	}
	refusedWith("no certificate", 3, "not_found", "its authority")

	west.follow(east)
	refusedWith("no certificate", 2, "usage", "its authority")
	_, fields = east.tokenFile()
	fields["uuid"], fields["site"] = strings.Repeat("0", len(fields["uuid"].(string))), "south"
	refusedWith("", exitRefused, "denied", "not trusted") // although east's authority is known here, for east
}

// TestTokensWithoutAnAuthority pairs by the form that release 0.2.0 reads. The hellos then bring the authorities.
func TestTokensWithoutAnAuthority(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	east, plain := newSite(t, "east").listenAt(2), startSite(t, "plain")
	east.start()
	east.createImage(clusterImage, "8MiB")
	plain.must("pool", "create", "vms")
	_, fields := plain.tokenFile()
	if got := slices.Sorted(maps.Keys(fields)); !slices.Equal(got, strings.Fields("expires pool secret site token url uuid version")) {
		t.Errorf("without --listen a token has %q", got)
	}
	authority := filepath.Join(east.dir, "east.pem")
	plain.refused(2, "usage", "mirror", "peer", "create-token", "vms", "--ca-out", authority)
	token, fields := east.tokenFile("--ca-out", authority)
	if text, err := os.ReadFile(authority); fields["authority"] != nil || string(text) != east.stored("site-ca.pem") {
		t.Errorf("the token has %v, and the file %q, %v", fields["authority"], text, err)
	}
	west := newSite(t, "west", "--nats-ca", authority).listenAt(3)
	west.start()
	west.refused(3, "not_found", "mirror", "peer", "import-token", "vms", "--token-file", token)
	west.must("pool", "create", "vms")
	west.must("mirror", "peer", "import-token", "vms", "--token-file", token)
	west.must("mirror", "add", clusterDirectory)
	demandMirrored(east, west, "first")
	east.awaitPeerAt(west.publicURL())
	handOver(east, west)
}

func TestListenMirrorsWithTheSecondRelease(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	for _, oldIssues := range []bool{true, false} {
		current, old := newSite(t, "current").listenAt(2), newSite(t, "old")
		current.start()
		old.binary, old.flags = secondRelease.program(t), []string{"--nats-ca", filepath.Join(current.data(), "site-ca.pem")}
		old.start()
		primary, replica, flags := old, current, []string(nil)
		if !oldIssues {
			primary, replica, flags = current, old, []string{"--ca-out", filepath.Join(old.dir, "current.pem")}
		}
		primary.createImage(clusterImage, "8MiB")
		replica.must("pool", "create", "vms")
		replica.follow(primary, flags...)
		demandMirrored(primary, replica, "first")
		handOver(primary, replica)
	}
}

func TestPeersGainListenOneAtATime(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	east, west := pair(t)
	east.createImage(clusterImage, "8MiB")
	west.must("mirror", "add", clusterDirectory)
	for i, sites := range [][2]*site{{east, west}, {west, east}} {
		sites[0].terminate()
		sites[0].listenAt(2 + i).start()
		sites[1].awaitPeerAt(sites[0].publicURL())
		demandMirrored(east, west, "after "+sites[0].name)
	}
	handOver(east, west)
}

func TestListenWithOwnCertificate(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	cert, key := certify(t)
	east := newSite(t, "east", "--nats-tls-cert", cert, "--nats-tls-key", key).listenAt(1)
	west := newSite(t, "west", "--nats-ca", cert).listenAt(3)
	east.start()
	west.start()
	east.createImage(clusterImage, "8MiB")
	if _, fields := east.tokenFile(); fields["authority"] != nil {
		t.Errorf("the token has the authority %v", fields["authority"])
	}
	west.must("pool", "create", "vms")
	west.follow(east)
	demandMirrored(east, west, "first")

	if r := east.run("access", "invite", "gateway"); !contains(r.stderr, "invite again with --nats-ca") {
		t.Errorf("a token without the authority: %v", r)
	}
	if r := east.run("--nats-ca", cert, "access", "invite", "gateway"); r.code != 0 || contains(r.stderr, "does not work") {
		t.Errorf("a token with the authority: %v", r)
	}
}

// newClusterWithSecret is newCluster with a secret, which --listen needs.
func newClusterWithSecret(t *testing.T) (c *cluster, secretFlags []string) {
	t.Helper()
	secret := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(secret, []byte(strings.Repeat("secret", 8)), 0o600); err != nil {
		t.Fatal(err)
	}
	secretFlags = []string{"--cluster-secret-file", secret}
	return newCluster(t, "east", secretFlags...), secretFlags
}

// publicURLs lists the addresses of nodes as a token does.
func publicURLs(nodes ...*site) string {
	var all []string
	for _, n := range nodes {
		all = append(all, n.publicURL())
	}
	return strings.Join(slices.Sorted(slices.Values(all)), ",")
}

// demandOneIdentity checks that the first node's key and authority work at all nodes.
func demandOneIdentity(nodes ...*site) {
	first := nodes[0]
	first.t.Helper()
	for _, n := range nodes {
		for _, file := range []string{"site-ca.pem", "operator.nk", "gateway.nk"} {
			if n.stored(file) != first.stored(file) {
				n.t.Errorf("%s has another %s than %s", n.node(), file, first.node())
			}
		}
		if r := runCommand(n.t, nil, "pool", "list", "--nats-url", n.publicURL(), "--creds", filepath.Join(first.data(), "operator.nk")); r.code != 0 {
			n.t.Error(r)
		}
	}
}

// TestThreeNodesListen kills each node in turn under a gateway and a peer that have only the addresses of a token.
func TestThreeNodesListen(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	c, secret := newClusterWithSecret(t)
	for i, n := range c.nodes {
		n.listenAt(11 + i)
	}
	c.start(c.nodes...)
	demandOneIdentity(c.nodes...)
	c.nodes[0].createImage(clusterImage, "8MiB")
	c.keepThrice(clusterDirectory)
	_, token := c.nodes[0].tokenFile()
	if token["url"] != publicURLs(c.nodes...) {
		t.Fatalf("the token names %v", token["url"])
	}
	west := newSite(t, "west").listenAt(3)
	west.start()
	west.follow(c.nodes[0])
	g := startGateway(t, []string{publicURLs(c.nodes...)}, "--creds", filepath.Join(c.nodes[0].data(), "gateway.nk"))
	guest := g.dial(clusterImage)
	write := func(text string) {
		t.Helper()
		ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
		defer cancel()
		if err := guest.WriteAt(ctx, textBlock(text), 0, true); err != nil {
			t.Fatalf("write %q: %v", text, err)
		}
	}
	for _, n := range c.nodes {
		write("before " + n.node())
		n.kill()
		write("without " + n.node())
		awaitLevel(t, c.owner(clusterImage, c.but(n)...), west, clusterDirectory)
		west.demandHolds(clusterImage, "without "+n.node())
		c.start(n)
		c.awaitWhole(clusterDirectory)
	}
	fourth := c.add("east", sitetest.FreeAddress(t), []string{c.nodes[1].route(), c.nodes[2].route()}, secret...).listenAt(14)
	c.start(fourth)
	demandOneIdentity(c.nodes...)
}

func TestClusterGainsListen(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	for name, groups := range map[string][][]int{"node by node": {{1}, {2}, {0}}, "at once": {{0, 1, 2}}} {
		t.Run(name, func(t *testing.T) {
			c, _ := newClusterWithSecret(t)
			c.start(c.nodes...)
			west := startSite(t, "west")
			c.nodes[0].createImage(clusterImage, "8MiB")
			peers(t, "vms", c.nodes[0], west)
			west.must("mirror", "add", clusterDirectory)
			var done []*site
			for _, group := range groups {
				for _, i := range group {
					c.nodes[i].terminate()
					done = append(done, c.nodes[i].listenAt(11+i))
				}
				c.start(done[len(done)-len(group):]...)
				demandOneIdentity(done...)
				west.awaitPeerAt(publicURLs(done...))
			}
			demandMirrored(c.owner(clusterImage, c.nodes...), west, "over TLS")
		})
	}
}

// TestAuthorityOutlivesGrowthAndRescue imports a token of the first node only after that has grown into a cluster, and
// goes on with a node that was rescued from it.
func TestAuthorityOutlivesGrowthAndRescue(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	c, _ := newClusterWithSecret(t)
	for i, n := range c.nodes {
		n.listenAt(11 + i)
	}
	first, survivor := c.nodes[2], c.nodes[0]
	clustered := first.flags
	first.flags = []string{"--node", first.node()}
	first.listenAt(13).start()
	first.createImage(clusterImage, "8MiB")
	token, _ := first.tokenFile()
	authority := first.stored("site-ca.pem")
	first.terminate()

	first.flags = clustered
	c.start(c.nodes...)
	demandOneIdentity(c.nodes...)
	c.keepThrice(clusterDirectory)
	west := newSite(t, "west").listenAt(3)
	west.start()
	west.must("mirror", "peer", "import-token", "vms", "--token-file", token)
	west.must("mirror", "add", clusterDirectory)
	west.awaitPeerAt(publicURLs(c.nodes...))
	c.awaitWhole(clusterDirectory)

	for _, n := range c.nodes {
		n.kill()
	}
	survivor.rescue()
	survivor.start()
	if survivor.stored("site-ca.pem") != authority {
		t.Error("the authority has changed")
	}
	if contains(survivor.must("mirror", "peer", "list", "vms"), "unreachable") {
		t.Error("the rescued node does not reach its peer")
	}
	await(t, waitTimeout, "west reaches the rescued node", func() error {
		r := west.run("mirror", "resync", clusterDirectory)
		return unless(r.code == 0, "%s", r)
	})
	demandMirrored(survivor, west, "rescued")
}

// TestListenBesideANodeOfTheSecondRelease lets any node answer a request, also the one that knows no authorities.
func TestListenBesideANodeOfTheSecondRelease(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	c, _ := newClusterWithSecret(t)
	c.nodes[2].binary = secondRelease.program(t)
	first := c.nodes[0].listenAt(11)
	c.start(c.nodes...)
	first.createImage(clusterImage, "8MiB")
	west := newSite(t, "west").listenAt(3)
	west.start()
	west.must("pool", "create", "vms")
	foreign, _ := west.tokenFile()
	for range 10 {
		if _, token := first.tokenFile(); token["authority"] == nil || token["seed"] == nil {
			t.Fatalf("a token for %v lacks the authority or the key", token["url"])
		}
		if _, token := first.tokenFile("--ca-out", filepath.Join(first.dir, "east.pem")); token["seed"] == nil {
			t.Fatalf("a token for %v lacks the key", token["url"])
		}
		if r := first.run("mirror", "peer", "import-token", "vms", "--token-file", foreign); r.code == 0 || !strings.Contains(r.String(), "--ca-out") {
			t.Fatalf("a node could not reach this peer: %s", r)
		}
	}
	west.follow(first)
}

// TestOwnFileWithTheAuthoritysNameStays has an operator's certificate where the site's authority would be written.
func TestOwnFileWithTheAuthoritysNameStays(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	cert, _ := certify(t)
	own, readErr := os.ReadFile(cert)
	s := startSite(t, "east")
	s.terminate()
	if err := errors.Join(readErr, os.WriteFile(filepath.Join(s.data(), "site-ca.pem"), own, 0o600)); err != nil {
		t.Fatal(err)
	}
	s.start()
	s.terminate()
	r := runCommand(t, nil, "serve", "--data", s.data(), "--site", s.name, "--nats-listen", s.nats, "--nbd", "127.0.0.1:0", "--http", "127.0.0.1:0", "--listen", "127.0.0.1")
	if r.code != 2 || !strings.Contains(r.String(), "site-ca.pem") {
		t.Error(r)
	}
	if s.stored("site-ca.pem") != string(own) {
		t.Error("the file was replaced")
	}
}
